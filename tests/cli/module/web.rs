//! `module new --web`. `make test-web` runs the application in a browser.

use std::fs;

use crate::harness::process::{assert_has, directory, program, run_with};

#[test]
fn a_web_application_has_its_name_everywhere_and_a_current_library() {
    let parent = directory();
    let run = |line: &str| run_with(program().current_dir(parent.path()).args(line.split(' ')), b"");
    let read = |path: &str| fs::read_to_string(parent.path().join(path)).unwrap();
    for options in ["--lang python", "--lang ts --world resident"] {
        run(&format!("module new pin-board --web {options}")).failed(2, &["--lang ts"]);
    }
    let created = run("module new pin-board --lang ts --web");
    let texts = || created.ok().lines().map(read).collect::<String>();
    let before = texts();
    assert!(!before.contains("machine-name") && !before.contains("MachineName"));
    assert!(!before.contains(r#""resolved":"#), "a lock file is bound to a registry");
    assert_has(&read("pin-board/web/App.tsx"), &["new PinBoardClient(", "./client/pin-board.mjs"]);
    // With other versions, the machine's build would install its own tools.
    for tool in read("pin-board/machine/package.json").lines().filter(|line| line.contains(char::is_numeric))
    {
        assert_has(&read("pin-board/package.json"), &[tool]);
    }
    run("module update pin-board").ok();
    assert!(texts() == before);
}
