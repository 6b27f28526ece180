"""The commands of docs/sqlite.md, and generated clients."""

import pages
from cluster import run
from database import GUEST


def test_the_commands_of_the_manual_work(cluster, tmp_path):
    node = cluster.nodes[0]
    page = (GUEST.parents[1] / "docs/sqlite.md").read_text()
    page = page.replace("guests/sqlite/", f"{GUEST}/").replace(
        "localhost:7072", node.url.removeprefix("http://")
    )
    print(pages.follow(page, tmp_path / "manual", {"STATEHOUSE_ENDPOINTS": node.client}))


def test_a_generated_javascript_client_calls_the_machine(db, tmp_path):
    db.run(
        "client",
        "generate",
        "db",
        "--interface",
        GUEST / "interface.wit",
        "--lang",
        "typescript",
        "--out",
        tmp_path,
    )
    (tmp_path / "main.mjs").write_text(f"""
        import {{ DbClient }} from "./db.mjs";
        const db = new DbClient({{ addresses: ["{db.nodes[0].url}"], machine: "{db.name}" }});
        await db.execute({{ sql: "CREATE TABLE t(a, b)" }});
        const params = [{{ tag: "integer", value: 7n }}, undefined];
        await db.execute({{ sql: "INSERT INTO t VALUES (?, ?)", params }});
        const [[a, b]] = (await db.query({{ sql: "SELECT * FROM t" }})).rows;
        console.log(a.tag, a.value, b ?? null);
        await db.close();
    """)
    assert run("node", tmp_path / "main.mjs") == "integer 7n null\n"
