"""Compares one call of each package in packages/, in a typed machine, with its native result."""

import json
import os
import re
import tempfile
import unittest
from pathlib import Path
from typing import NamedTuple

from cluster import STATEHOUSE, run
from projects import HERE, attempt

PACKAGE_COUNT = 40


class Case(NamedTuple):
    name: str
    version: str
    statement: str
    expression: str
    # Part of the message with which the build refuses the package. In Go, its remedy must then work.
    refusal: str = ""

    def is_named_in(self, message):
        module = self.statement.removeprefix("import ").split(".")[0]
        return any(
            re.search(rf"(^|[\s/(`]){re.escape(name)}[\s/`@,]", message)
            for name in {self.name, module} - {""}
        )


def cases_of(language):
    lines = (HERE / f"packages/{language}.txt").read_text().splitlines()[1:]
    return [Case(*head.split(), *rest) for head, *rest in (line.split(" | ") for line in lines)]


def write_js(project, cases):
    manifest = json.loads((project / "package.json").read_text())
    manifest["dependencies"] = {case.name: case.version for case in cases}
    (project / "package.json").write_text(json.dumps(manifest))
    imports = "".join(f"{case.statement};\n" for case in cases)
    calls = "".join(f"  () => JSON.stringify({case.expression}),\n" for case in cases)
    (project / "cases.js").write_text(f"{imports}export const calls = [\n{calls}];\n")
    (project / "machine.js").write_text(
        'import { calls } from "./cases.js";\nimport { command, t } from "./statehouse/guest.js";\n'
        "export const result = command({ args: { n: t.u32 }, returns: t.string }, ({ n }) => calls[n]());\n"
    )
    script = 'import { calls } from "./cases.js"; globalThis.require = require; '
    script += "for (const f of calls) console.log(JSON.stringify(f()));"
    script += "function require(name) { return createRequire(`${process.cwd()}/`)(name); }"
    return ["node", "--input-type=module", "--eval", f'import {{ createRequire }} from "module"; {script}']


def write_python(project, cases):
    (project / "requirements.txt").write_text("".join(f"{case.name}=={case.version}\n" for case in cases))
    imports = "".join(f"{case.statement}\n" for case in cases)
    calls = "".join(f"    lambda: repr({case.expression}),\n" for case in cases)
    (project / "cases.py").write_text(f"{imports}calls = [\n{calls}]\n")
    (project / "machine.py").write_text(
        "from cases import calls\nfrom statehouse import command\n\n"
        "@command\ndef result(at: int) -> str:\n    return calls[at]()\n"
    )
    return [
        project / ".venv/bin/python",
        "-c",
        "import cases, json\nfor call in cases.calls: print(json.dumps(call()))",
    ]


def write_go(project, cases):
    paths = ["bytes", "fmt", "time", *(case.name + case.statement[1:] for case in cases)]
    imports = "".join(f'import "{path}"\n' for path in paths)
    calls = "".join(f"\tfunc() string {{ return fmt.Sprint({case.expression}) }},\n" for case in cases)
    helpers = "var _, _ = bytes.Repeat, time.Now\nfunc all(values ...any) any { return values }\n"
    sources = {
        "cases/cases.go": f"package cases\n{imports}{helpers}var Calls = []func() string{{\n{calls}}}\n",
        "native/main.go": 'package main\nimport ("encoding/json"; "os"; "example.com/packages/cases")\n'
        "func main() { for _, call := range cases.Calls { json.NewEncoder(os.Stdout).Encode(call()) } }\n",
        "machine/machine.go": 'package machine\nimport "example.com/packages/cases"\n'
        'import "statehouse.invalid/sdk/guest"\n'
        'func init() { guest.Command("result(at)", func(_ *guest.Context, at uint32) string {\n'
        'return cases.Calls[at]() }, "") }\n',
    }
    (project / "machine/machine_test.go").unlink(missing_ok=True)
    for name, source in sources.items():
        (project / name).parent.mkdir(exist_ok=True)
        (project / name).write_text(source)
    run("go", "get", *(f"{case.name}{case.statement[1:]}@{case.version}" for case in cases), cwd=project)
    return ["go", "run", "./native"]


class Packages(unittest.TestCase):
    def compare(self, language, write):
        os.environ["TZ"] = "UTC"
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        run(STATEHOUSE, "module", "new", "packages", "--lang", language, "--typed", cwd=folder)
        project, cases = folder / "packages", cases_of(language)
        settings = project / "statehouse.toml"
        settings.write_text(settings.read_text().partition("invariants")[0])
        self.assertEqual(len(cases), PACKAGE_COUNT)

        accepted, refusals = list(cases), {}
        while True:
            native = write(project, accepted)
            built = attempt("module", "build", project)
            if built.returncode == 0:
                break
            message = built.stderr.partition("error: ")[2]
            named = [case for case in accepted if case.is_named_in(message)]
            self.assertEqual(len(named), 1, built.stderr)
            self.assertNotEqual(refusals.get(named[0].name), message)
            refusals[named[0].name] = message
            if remedy := re.search(r"add `(// statehouse:allow \S+)` to go.mod", message):
                (project / "go.mod").write_text(f"{(project / 'go.mod').read_text()}\n{remedy[1]}\n")
            else:
                accepted.remove(named[0])

        script = "".join(f"call result {at}\n" for at in range(len(accepted)))
        done = attempt("module", "run", project / "packages.component.wasm", "--json", text=script)
        self.assertEqual(done.returncode, 0, done.stderr + done.stdout)
        results = [json.loads(line)["ok"] for line in done.stdout.splitlines()]
        expected = map(json.loads, run(*native, cwd=project).splitlines())
        for case, result, wanted in zip(accepted, results, expected, strict=True):
            with self.subTest(case.name):
                self.assertEqual(result, wanted)

        for case in cases:
            with self.subTest(case.name):
                self.assertEqual(case.name in refusals, bool(case.refusal), refusals.get(case.name))
                self.assertIn(case.refusal, refusals.get(case.name, ""))

    def test_javascript(self):
        self.compare("js", write_js)

    def test_python(self):
        self.compare("python", write_python)

    def test_go(self):
        self.compare("go", write_go)
