//! The snapshot code of each resident template works for a state of 100 MiB.
//!
//! The counter is extended as its comments advise. It keeps each command that begins with `+` in a list, and
//! a query answers the item with that number. The snapshot has the sum, the length of the list, and each item
//! after its length.

use std::fmt::Write;
use std::path::Path;
use std::time::Instant;

use super::{build, lock_target, new_project};
use crate::harness::process::{assert_has, component, directory, finish, program, write_file};

const STATE_BYTES: usize = 100 << 20;

/// Texts of a template, each with the code that is inserted before it.
type Insertions = &'static [(&'static str, &'static str)];

const RUST: Insertions = &[
    ("    sum: i64,\n", "items: Vec<Vec<u8>>,"),
    (
        "let Command { step",
        r#"if command.starts_with(b"+") { self.items.push(command.to_vec()); return Ok(Vec::new()); }"#,
    ),
    ("_: &[u8]) -> Answer", "request"),
    (
        "Ok(self.sum.to_string()",
        "if let Ok(at) = counter::number(request_) { return Ok(self.items[at as usize].clone()); }",
    ),
    (
        ".map_err(|error| error.to_string())\n    }",
        ".and_then(|()| {
            snapshot.write_all(&(self.items.len() as u32).to_le_bytes())?;
            self.items.iter().try_for_each(|item| {
                snapshot.write_all(&(item.len() as u32).to_le_bytes())?;
                snapshot.write_all(item)
            })
        })",
    ),
    (
        "expect_end(snapshot)?;",
        "let mut length = [0; 4];
        read_exactly(snapshot, &mut length)?;
        let mut items = vec![Vec::new(); u32::from_le_bytes(length) as usize];
        for item in &mut items {
            read_exactly(snapshot, &mut length)?;
            item.resize(u32::from_le_bytes(length) as usize, 0);
            read_exactly(snapshot, item)?;
        }",
    ),
    ("sum: i64::from_le_bytes", "items, "),
];

const GO: Insertions = &[
    ("// sum is the state.", "var items [][]byte\n"),
    (
        "step, holdMs, refusal :=",
        "if len(text) > 0 && text[0] == '+' { items = append(items, text); return nil, nil }\n",
    ),
    ("_ []uint8) Answer", "request"),
    (
        "return witTypes.Ok[[]uint8, types.Refusal](strconv",
        "if at, err := strconv.Atoi(string(request_)); err == nil {
            return witTypes.Ok[[]uint8, types.Refusal](items[at])
        }\n",
    ),
    (
        "return binary.Write(writer",
        "defer func() {
            binary.Write(writer, binary.LittleEndian, uint32(len(items)))
            for _, item := range items {
                binary.Write(writer, binary.LittleEndian, uint32(len(item)))
                writer.Write(item)
            }
        }()\n",
    ),
    (
        "return binary.Read(reader",
        "var head struct { Sum int64; Count uint32 }
        err := binary.Read(reader, binary.LittleEndian, &head)
        for sum = head.Sum; err == nil && len(items) < int(head.Count); {
            var length uint32
            if err = binary.Read(reader, binary.LittleEndian, &length); err == nil {
                items = append(items, make([]byte, length))
                _, err = io.ReadFull(reader, items[len(items)-1])
            }
        }
        return err\n",
    ),
];

/// This is also valid TypeScript.
const JAVASCRIPT: Insertions = &[
    ("let sum = 0n;", "const items = new Array();"),
    (
        "const { step, holdMs }",
        "if (input.val[0] === 43) { items.push(input.val); return new Uint8Array(); }",
    ),
    (
        "return counter.told(sum);",
        "if (request.length > 0) return items[Number(new TextDecoder().decode(request))];",
    ),
    (
        "writer.finish();",
        "const writeLength = (length = 0) => writer.write(new Uint8Array(Uint32Array.of(length).buffer));
        writeLength(items.length);
        for (const item of items) { writeLength(item.length); writer.write(item); }",
    ),
    (
        "reader.finish();",
        "const readLength = () => new Uint32Array(reader.read(4).buffer)[0];
        for (let left = readLength(); left > 0; left--) items.push(reader.read(readLength()));",
    ),
];

const PYTHON: Insertions = &[
    ("total = 0\n", "items = []\n"),
    (
        "case Input_Command(text):",
        "case Input_Command(text) if text.startswith(b'+'):
                items.append(text)
                return b''
            ",
    ),
    ("b\"%d\" % total", "items[int(request)] if request else "),
    (
        "\n    def restore(",
        "            writer.write(len(items).to_bytes(4))
            for item in items:
                writer.write(len(item).to_bytes(4))
                writer.write(item)\n",
    ),
    (
        "reader.finish()",
        "for _ in range(int.from_bytes(reader.read_exactly(4))):
            items.append(reader.read_exactly(int.from_bytes(reader.read_exactly(4))))
        ",
    ),
];

const C: Insertions = &[
    ("static int64_t total;", "static bytes items[1 << 18]; static uint32_t count;"),
    (
        "refused = counter_command(",
        "if (in->val.command.len > 0 && in->val.command.ptr[0] == '+') {
            items[count++] = in->val.command;
            return true;
        }",
    ),
    (
        "bytes_free(request);",
        "int64_t number;
        if (counter_number(*request, &number) == 0) {
            *answer = (bytes){malloc(items[number].len), items[number].len};
            memcpy(answer->ptr, items[number].ptr, answer->len);
            return true;
        }",
    ),
    (
        "snapshot_flush(&writer);",
        "snapshot_write(&writer, &count, 4);
        for (bytes *item = items; item < items + count; item++) {
            snapshot_write(&writer, &item->len, 4);
            snapshot_write(&writer, item->ptr, item->len);
        }",
    ),
    (
        "return snapshot_finish(",
        "if (!snapshot_read(&reader, &count, 4, why)) return false;
        for (bytes *item = items; item < items + count; item++) {
            if (!snapshot_read(&reader, &item->len, 4, why)) return false;
            if (!snapshot_read(&reader, item->ptr = malloc(item->len), item->len, why)) return false;
        }",
    ),
];

const ZIG: Insertions = &[
    ("/// The state.", "var items: [1 << 18][]u8 = undefined; var count: u32 = 0;\n"),
    (
        "const command = try",
        r#"if (std.mem.startsWith(u8, slice(input.val.command), "+")) {
            items[count] = owned(slice(input.val.command));
            count += 1;
            return nothing;
        }"#,
    ),
    (
        "c.resident_list_u8_free(request);",
        "if (counter.number(slice(request.*))) |at| {
            answer.* = borrowed(owned(items[@intCast(at)]));
            return true;
        } else |_| {}",
    ),
    (
        "}\n\nfn restore(",
        "writer.writeInt(u32, count);
        for (items[0..count]) |item| { writer.writeInt(u32, item.len); writer.write(item); }",
    ),
    (
        "try reader.finish();",
        "count = try reader.readInt(u32);
        for (items[0..count]) |*item| {
            item.* = try allocator.alloc(u8, try reader.readInt(u32));
            try reader.read(item.*);
        }",
    ),
];

/// Returns the items: many tiny ones, one that is larger than a chunk, and large ones up to `STATE_BYTES`.
fn items() -> Vec<String> {
    let lengths = (1..2_000).chain([3 << 20]).chain(std::iter::repeat(250_007));
    let digits: String = (0..700_000).map(|number| number.to_string()).collect();
    let mut items = Vec::new();
    let mut total_bytes = 0;
    for length in lengths {
        items.push(format!("+{}", &digits[items.len()..][..length]));
        total_bytes += length;
        if total_bytes >= STATE_BYTES {
            break;
        }
    }
    items
}

/// Plays a script with `module run`, and returns its output and its errors.
fn play(folder: &Path, module: &str, script: &str) -> (String, String) {
    let script = std::fs::File::open(write_file(folder, "script.txt", script)).unwrap();
    let done = program().args(["module", "run", module]).stdin(script).output().unwrap();
    let errors = String::from_utf8_lossy(&done.stderr).into_owned();
    assert!(done.status.success(), "{}", errors.chars().take(2_000).collect::<String>());
    (String::from_utf8(done.stdout).unwrap(), errors)
}

fn a_large_state_comes_back(language: &str, file: &str, insertions: Insertions) {
    let parent = directory();
    let target = lock_target(language);
    let project = new_project(parent.path(), language, "resident");
    let template = parent.path().join("template.wasm").display().to_string();
    std::fs::copy(build(&project), &template).unwrap();
    let mut source = std::fs::read_to_string(project.join(file)).unwrap();
    for (place, code) in insertions {
        assert_eq!(source.matches(place).count(), 1, "{place}");
        source = source.replace(place, &format!("{code}{place}"));
    }
    write_file(&project, file, source);
    let extended = build(&project);
    drop(target);

    // The template's format is that of all counters. The extended one's is four bytes longer.
    let counter = component("counter");
    let script =
        format!("apply -7\nupgrade {template}\nupgrade {counter}\nquery x\n= -7\n!upgrade {extended}\n");
    assert_has(&play(&project, &counter, &script).1, &["the snapshot ends too early"]);
    assert_has(&play(&project, &extended, &format!("!upgrade {template}\n")).1, &["has bytes left over"]);

    let items = items();
    let mut script = "apply 40\n".to_owned();
    items.iter().for_each(|item| writeln!(script, "apply {item}").unwrap());
    script.push_str("snapshot\napply 5\nrestore\napply 2\n= 42\n");
    for (number, item) in items.iter().enumerate() {
        writeln!(script, "query {number}\n= {item}").unwrap();
    }
    let started = Instant::now();
    let (output, _) = play(&project, &extended, &script);
    let bytes = 12 + items.iter().map(|item| 4 + item.len()).sum::<usize>();
    assert!(output.contains(&format!(", {bytes} bytes of its own")), "the snapshot has another size");
    println!("{language}: {bytes} bytes were applied, saved, restored and read in {:.1?}", started.elapsed());

    // This adds short reads.
    let commands = write_file(&project, "commands.txt", "+milk\n{\"query\": \"0\"}\n");
    finish(program().args(["module", "check", "--quick", &extended, "--commands", &commands])).ok();
}

#[test]
#[ignore = "takes long: make test-guests"]
fn a_large_state_in_rust_comes_back() {
    a_large_state_comes_back("rust", "src/lib.rs", RUST);
}

#[test]
#[ignore = "takes long: make test-guests"]
fn a_large_state_in_c_comes_back() {
    a_large_state_comes_back("c", "machine.c", C);
}

#[test]
#[ignore = "needs Zig: make test-guests"]
fn a_large_state_in_zig_comes_back() {
    a_large_state_comes_back("zig", "machine.zig", ZIG);
}

#[test]
#[ignore = "needs Go: make test-guests"]
fn a_large_state_in_go_comes_back() {
    a_large_state_comes_back("go", "machine/machine.go", GO);
}

#[test]
#[ignore = "needs Node.js: make test-guests"]
fn a_large_state_in_javascript_comes_back() {
    a_large_state_comes_back("js", "machine.js", JAVASCRIPT);
}

#[test]
#[ignore = "needs Node.js and TypeScript: make test-guests"]
fn a_large_state_in_typescript_comes_back() {
    a_large_state_comes_back("ts", "machine.ts", JAVASCRIPT);
}

#[test]
#[ignore = "needs componentize-py: make test-guests"]
fn a_large_state_in_python_comes_back() {
    a_large_state_comes_back("python", "machine.py", PYTHON);
}
