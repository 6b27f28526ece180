"""One cluster of three nodes for all tests, because each node needs seconds to compile the component."""

import itertools
import json

import pytest
from cluster import TIMEOUT_S, Node, wait_for
from database import COMPONENT, Database

# Small, so that a database can outgrow it quickly.
MEMORY_BYTES = 64 << 20


class Cluster:
    def __init__(self, folder):
        self.folder, self.nodes, self.numbers = folder, [], itertools.count()
        self.settings = folder / "settings.toml"
        self.settings.write_text(
            f"[guests]\ncompile_seconds_max = {TIMEOUT_S}\nmemory_bytes_max = {MEMORY_BYTES}\n"
            "query_time_ms = 60000\n"
        )

    def start(self, name):
        role = ["--join", self.nodes[0].client] if self.nodes else ["--bootstrap"]
        self.nodes.append(Node(self.folder, name, "--config", str(self.settings), *role))

    def restart(self, name):
        [node] = [node for node in self.nodes if node.name == name]
        node.kill()
        self.nodes.remove(node)
        self.start(name)

    def leader(self, machine):
        """The name of the node that leads a machine."""
        leaders = []

        def find():
            shown = json.loads(self.nodes[0].run("--json", "machine", "show", machine))
            leaders.extend(each["name"] for each in shown["replica_logs"] if each["role"] == "leader")
            return leaders

        wait_for(f"{machine} has a leader", find)
        return leaders[0]

    def create(self, *options, replicas=3):
        name = f"db{next(self.numbers)}"
        self.nodes[0].run(
            "machine", "create", name, "--module", self.module, "--replicas", replicas, *options
        )
        self.nodes[0].run("machine", "share-instances", name, "on")
        return Database(self.nodes, name)


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    try:
        for name in "abc":
            cluster.start(name)
        cluster.module = cluster.nodes[0].run("module", "push", COMPONENT).strip()
        # The third node may still be compiling.
        first = cluster.create()
        wait_for("all nodes run the module", lambda: is_healthy(first))
        yield cluster
    finally:
        for node in cluster.nodes:
            node.kill()


def is_healthy(database):
    try:
        database.check()
    except Exception:
        return False
    return True


@pytest.fixture
def create(cluster):
    """Creates machines for one test."""
    databases = []

    def create(*options, **settings):
        databases.append(cluster.create(*options, **settings))
        return databases[-1]

    yield create
    for database in databases:
        database.client.close()


@pytest.fixture
def db(create):
    return create()
