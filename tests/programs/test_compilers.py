"""Each template passes its own scenario, and each compiler the conformance test."""

import json
import random
import shutil
import tempfile
import unittest
from pathlib import Path

from cluster import STATEHOUSE, cluster, run
from projects import C_COMPILER, HERE, fill, new, passes_its_scenario, play


def returns_awkward_texts(component):
    """Whether each text returns from a template as it was added."""
    generator, characters = random.Random(111), 'abc \\"/\n\t\0\x1f\x7fé語😀\u2028\ufeff{}[],:'
    texts = ["".join(generator.choices(characters, k=generator.randint(1, 12))) for _ in range(200)]
    authors = [json.dumps(f"{number}{text}") for number, text in enumerate(texts)]
    adds = [
        f"call add author={author} text={json.dumps(text)}"
        for author, text in zip(authors, texts, strict=True)
    ]
    script = "\n".join([*adds, *(f"call latest author={author}" for author in authors)])
    answers = run(STATEHOUSE, "module", "run", component, "--json", text=script).split("\n")[len(texts) : -1]
    return [json.loads(line)["ok"] for line in answers] == [[text] for text in texts]


class Compilers(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def conforms(self, project, source, target, script=""):
        shutil.copy(HERE / "conformance" / source, fill(project, "conformance", script) / target)
        component = passes_its_scenario(project)
        self.assertIn("no difference", run(STATEHOUSE, "module", "check", component, "--count", "10"))

        # `leave` calls `exit`.
        with cluster(self.folder / "rewinding", 1) as [node]:
            node.run("machine", "create", "m", "--module", component)
            for call in [["allocate", 1], ["leave"]] * 2:
                node.run("call", "m", *call)
            replica = json.loads(node.run("machine", "show", "m", "--json"))["replica"]
        has_heap = source in ("Main.kt", "main.cpp", "main.lua")
        self.assertEqual(list(replica["fresh_instances"]), ["component"] * has_heap, replica)

    def template(self, language, source, target):
        project = new(self.folder, "notes", language)
        self.assertTrue(returns_awkward_texts(passes_its_scenario(project)))
        run(STATEHOUSE, "simulate", project, "--steps", "200")
        with cluster(self.folder / "cluster", 1) as [node]:
            node.run("deploy", project)
            self.assertIn("nothing to change", node.run("deploy", project))
            self.assertEqual(node.run("call", "notes", "add", "ann", "hello").strip(), "1")
            self.assertIn("hello", node.run("table", "rows", "notes", "notes"))
        self.conforms(project, source, target)
        shutil.copy(HERE / "values" / source, fill(project, "values") / target)
        return passes_its_scenario(project)

    def test_kotlin(self):
        self.template("kotlin", "Main.kt", "src/Main.kt")

    def test_assemblyscript(self):
        self.template("assemblyscript", "main.ts.txt", "assembly/main.ts")

    def test_cpp(self):
        self.template("cpp", "main.cpp", "main.cpp")

    def test_lua(self):
        numbers = play(self.template("lua", "main.lua", "main.lua"), "call draw\ncall peek\n" * 10).split()
        self.assertEqual(len(set(numbers)), 20, numbers)

    def test_c(self):
        self.conforms(new(self.folder, "notes"), "main.c", "main.c", C_COMPILER)

    def test_go(self):
        self.conforms(
            new(self.folder, "notes"),
            "go/main.go",
            "main.go",
            'GOOS=wasip1 GOARCH=wasm go build -o "$1" main.go',
        )

    def test_rust(self):
        script = 'rustc --edition 2024 --target wasm32-wasip1 -O main.rs -o "$1"'
        self.conforms(new(self.folder, "notes"), "main.rs.txt", "main.rs", script)

    def test_zig(self):
        script = 'python-zig build-exe -target wasm32-wasi -OReleaseSafe -fstrip main.zig -femit-bin="$1"'
        self.conforms(new(self.folder, "notes"), "main.zig", "main.zig", script)

    def test_nim(self):
        script = """nim c --compileOnly --hints:off --cpu:wasm32 --os:any --mm:orc --exceptions:goto \\
            -d:release -d:useMalloc -d:noSignalHandler --noMain --nimcache:build/nim main.nim
        echo 'void NimMain(void); int main(void) { NimMain(); }' >build/nim/start.c
        python-zig cc -target wasm32-wasi -O2 -s -w -I/usr/lib/nim/lib build/nim/*.c -o "$1" """
        self.conforms(new(self.folder, "notes"), "main.nim", "main.nim", script)

    def test_d(self):
        script = """ldc2 -mtriple=wasm32-unknown-wasi -betterC -O -release -c main.d -of=build/main.o
        python-zig cc -target wasm32-wasi -s build/main.o -o "$1" """
        self.conforms(new(self.folder, "notes"), "main.d", "main.d", script)
