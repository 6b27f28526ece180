"""Builds machines, and starts nodes and PostgreSQL, for the benchmarks of applications."""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# The folder of a machine's sources, by the language's name in `module new`.
LANGUAGES = {"ts": "typescript", "python": "python", "go": "go", "rust": "rust"}
PORTS = [word for flag in ["--client", "--peer", "--http"] for word in [flag, "127.0.0.1:0"]]
# PostgreSQL refuses to run as root.
POSTGRES_USER = "nobody" if os.geteuid() == 0 else None


@dataclass
class Node:
    program: Path
    process: subprocess.Popen[bytes]
    client: str
    http: str

    @property
    def pid(self) -> int:
        return self.process.pid

    def command(self, *words: object, timeout_s: int = 600) -> list[str]:
        """Returns the command line that sends a command to this node."""
        return [*map(str, [self.program, "--endpoints", self.client, "--timeout", timeout_s, *words])]


class Servers(ExitStack):
    """Starts servers in a folder, and stops them at its exit."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder

    def run(self, *words: object, user: str | None = None) -> str:
        return subprocess.check_output([*map(str, words)], cwd=self.folder, text=True, user=user)

    def start(
        self, *words: object, variables: Mapping[str, str] | None = None
    ) -> tuple[subprocess.Popen[bytes], dict[str, Any]]:
        """Returns a server's process, and the JSON that it prints when it is ready."""
        environment = {**os.environ, **(variables or {})}
        server = subprocess.Popen(
            [*map(str, words)], cwd=self.folder, stdout=subprocess.PIPE, env=environment
        )
        self.callback(self.enter_context(server).kill)
        assert server.stdout
        ready = server.stdout.readline()
        assert ready, f"{words[0]} ended before it was ready"
        return server, json.loads(ready)

    def node(self, program: Path, *options: object, variables: Mapping[str, str] | None = None) -> Node:
        if "--bootstrap" in options:
            data = options[options.index("--data-dir") + 1]
            # Releases before `init` fail here, and found their cluster by --bootstrap.
            init = [str(program), "init", "--data-dir", str(data)]
            subprocess.run(init, cwd=self.folder, capture_output=True, check=False)
        serve = [program, "serve", "--json", "--log", "error", *PORTS, *options]
        process, line = self.start(*serve, variables=variables)
        return Node(program, process, line["ready"]["client"], line["ready"]["http"])

    def build(self, program: Path, language: str, sources: Path) -> Path:
        """Builds a typed machine in a new project, and returns its component."""
        project = self.folder / language
        self.run(program, "module", "new", language, "--lang", language, "--typed")
        for example in ["scenario.txt", "machine.test.js"]:
            (project / example).unlink(missing_ok=True)
        shutil.copytree(sources, project, dirs_exist_ok=True)
        if language == "rust":
            manifest = project / "Cargo.toml"
            manifest.write_text(manifest.read_text().replace('"typed"', '"typed", "chrono"'))
        self.run(program, "module", "build", project)
        return project / f"{language}.component.wasm"

    @contextmanager
    def postgres(self, data: Path, *settings: str) -> Iterator[int]:
        """Runs PostgreSQL, and yields its process id. It listens only on a socket in its data directory."""
        data.mkdir(exist_ok=True)
        if POSTGRES_USER:
            self.folder.chmod(0o711)
            self.run("chown", "-R", POSTGRES_USER, data)

        def control(*words: object) -> None:
            self.run("pg_ctl", "-D", data, *words, user=POSTGRES_USER)

        if not any(data.iterdir()):
            control("init", "-o", "--auth=trust --username=postgres --no-locale --no-sync")
        control("start", "-l", data / "log", "-o", " -c ".join([f"-h '' -k {data}", *settings]))
        try:
            yield int((data / "postmaster.pid").read_text().split()[0])
        finally:
            control("stop", "-m", "immediate")


@contextmanager
def single_node(program: str, variables: Mapping[str, str] | None = None) -> Iterator[Node]:
    """Runs a new cluster of one node."""
    with tempfile.TemporaryDirectory() as folder, Servers(Path(folder)) as servers:
        path = Path(shutil.which(program) or program).resolve()
        yield servers.node(path, "--bootstrap", "--data-dir", "data", variables=variables)
