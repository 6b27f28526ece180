"""A machine in Kotlin on three nodes. It needs no compiler."""

import json
import tempfile
import unittest
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import TIMEOUT_S, Node, free_ports, wait_for
from projects import attempt, kotlin_module


class Kotlin(unittest.TestCase):
    def start(self, name, *arguments):
        ports = [f"127.0.0.1:{port}" for port in free_ports(3)]
        flags = [word for pair in zip(["--client", "--peer", "--http"], ports, strict=True) for word in pair]
        node = Node(self.folder, name, *flags, *arguments)
        self.addCleanup(node.kill)
        return node

    def call(self, node, *arguments):
        return attempt("--endpoints", node.client, "--timeout", TIMEOUT_S, "call", "notes", *arguments)

    def add(self, node, title):
        self.assertEqual(self.call(node, "add", json.dumps({"author": "ann", "title": title})).returncode, 0)

    def titles(self, node):
        request = urllib.request.Request(
            f"{node.url}/v1/machines/notes/find", b'{"prefix":["ann"]}', {"content-type": "application/json"}
        )
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
            return [note["title"] for _, note in json.load(response)["rows"]]

    def verify(self, node):
        def are_equal():
            done = attempt("--endpoints", node.client, "machine", "verify", "notes")
            self.assertNotIn("halted", done.stdout + done.stderr)
            return done.returncode == 0

        wait_for("the replicas are equal", are_equal)

    def test_replicas_agree_through_full_heaps_kills_a_replay_and_a_restore(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        component = kotlin_module(self.folder)
        nodes = [self.start("a", "--bootstrap")]
        nodes += [self.start(name, "--join", nodes[0].client) for name in "bc"]
        nodes[0].run("machine", "create", "notes", "--module", component)
        self.verify(nodes[0])

        for number, killed in enumerate(nodes):
            killed.kill()
            node = nodes[number - 1]
            # 200 MB need more than the usual heap, and complete by the leader's decision. 600 MB do not.
            with ThreadPoolExecutor(3) as pool:
                large, full = (pool.submit(self.call, node, "allocate", size) for size in [200, 600])
                self.add(node, f"note {number}")
            self.assertEqual(large.result().stdout.strip(), "200", large.result())
            self.assertIn("bytes of memory, the limit", full.result().stderr)
            killed.start()
            self.verify(node)

        titles = ["note 0", "note 1", "note 2"]
        self.assertEqual([self.titles(node) for node in nodes], [titles] * 3)

        replay, backups = self.folder / "replay.jsonl", self.folder / "backups"
        self.add(nodes[0], "note 3")
        nodes[0].run("machine", "replay", "notes", "--from", "2", "--output", replay)
        self.assertIn("note 3", replay.read_text())
        played = attempt("module", "run", component, "--replay", replay)
        self.assertIn("the replay has 3 failed inputs", played.stderr)
        self.assertNotIn('"megabytes":200', played.stdout)

        nodes[0].run("backup", backups)
        nodes[0].run("machine", "delete", "notes", "--yes")
        nodes[0].run("restore", backups, "--machine", "notes")
        self.verify(nodes[0])
        self.assertEqual(self.titles(nodes[1]), [*titles, "note 3"])
