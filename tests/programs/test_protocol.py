"""The lines between a program and its tables, through a program that follows a script."""

import base64
import json
import re
import shutil
import tempfile
import unittest
import urllib.request
from pathlib import Path

from cluster import STATEHOUSE, TIMEOUT_S, cluster, run
from projects import C_COMPILER, HERE, attempt, build, change_tables, fill, new, play

BIDS = [("chair", 5), ("chair", -2), ("table", 7), ("chair", 9)]
INSERT = "{'insert':{'table':'bids','value':{'lot':'x','amount':1}}}"
COUNT = "{'count':{'table':'bids'}}"


def call(function: str, *steps: str, replies: list[str] | None = None) -> str:
    """The lines of a script. relay/main.c explains the steps."""
    line = f"call {function} {json.dumps('|'.join(steps))}\n"
    return line if replies is None else f"{line}= {'|'.join(replies)}|\n"


def exchange(function: str, *pairs: tuple[str, str]) -> str:
    return call(function, *(request for request, _ in pairs), replies=[reply for _, reply in pairs])


def bids() -> str:
    insert = "{'insert':{'table':'bids','value':{'lot':'%s','amount':%d}}}"
    return exchange("run", *((insert % bid, f"'{number}'") for number, bid in enumerate(BIDS, 1)))


def page(*numbers: int, cursor: str = "null") -> str:
    row = "['%d',{'lot':'%s','amount':'%d','state':'open'}]"
    rows = ",".join(row % (number, *BIDS[number - 1]) for number in numbers)
    return f"{{'rows':[{rows}],'next':{cursor}}}"


class Protocol(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.project = fill(new(cls.folder, "relay"), "relay", C_COMPILER)
        cls.component = build(cls.project)

    def variant(self, name):
        """A copy of the project, without a second compilation."""
        project = fill(new(self.folder, name), "relay", 'cp program.wasm "$1"')
        shutil.copy(self.project / "build/machine.wasm", project / "program.wasm")
        return project

    def test_equal_sources_give_an_equal_component(self):
        self.assertTrue(build(self.variant("again")).read_bytes() == self.component.read_bytes())

    def test_a_program_that_returns_is_rewound_and_runs_only_once_in_an_instance(self):
        with cluster(self.folder / "rewinding", 1) as [node]:
            node.run("machine", "create", "relay", "--module", self.component)

            def insert():
                return node.run("call", "relay", "run", INSERT).strip()

            def replica():
                return json.loads(node.run("machine", "show", "relay", "--json"))["replica"]

            self.assertEqual([insert() for _ in range(3)], ["'1'|", "'2'|", "'3'|"])
            self.assertEqual(node.run("call", "relay", "run", "2" + "x" * 60_000).strip(), "")
            self.assertEqual((replica()["rewinds"] >= 3, replica()["fresh_instances"]), (True, {}))

            node.run("machine", "share-instances", "relay", "on")
            body = json.dumps({"script": INSERT})
            batch = f'{{"path":"run","length":{len(body)}}}\n{body}\n' * 20
            url = f"{node.url}/v1/machines/relay/-/batch"
            request = urllib.request.Request(url, batch.encode(), {"content-type": "application/json"})
            with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
                self.assertEqual(response.read().count(b'"status":200,"length"'), 20)
            self.assertEqual(insert(), "'24'|")

    def test_rows_are_read_and_written(self):
        cell = "'table':'cells','key':['a',1]"
        script = exchange(
            "run",
            (f"{{'get':{{{cell}}}}}", "null"),
            (" { 'set' : { 'value' : 1.50e0 , 'key' : ['a', 1], 'table' : 'cells' } } ", "null"),
            (f"{{'get':{{{cell}}}}}", "1.5"),
            (
                "{'find':{'table':'cells','prefix':['a'],'limit':5,'cursor':null}}",
                "{'rows':[[['a',1],1.5]],'next':null}",
            ),
            (f"{{'delete':{{{cell}}}}}", "true"),
            (f"{{'delete':{{{cell}}}}}", "false"),
            (
                "{'set':{'table':'bids','key':18446744073709551615,'value':{'lot':'l','amount':-9007199254740993}}}",
                "null",
            ),
            (
                "{'get':{'table':'bids','key':'18446744073709551615'}}",
                "{'lot':'l','amount':'-9007199254740993','state':'open'}",
            ),
        )
        play(self.component, script)

    def test_ranges_and_pages_follow_the_index_or_the_keys(self):
        find = "{'find':{'table':'bids',%s}}"
        chairs = "'by':['lot','amount'],'prefix':['chair'],"
        first = find % f"{chairs}'limit':2"
        cursor = re.findall(r"'next':('[\w-]+')", play(self.component, bids() + call("look", first)))[0]
        script = exchange(
            "look",
            (first, page(2, 1, cursor=cursor)),
            (find % f"{chairs}'limit':2,'cursor':{cursor}", page(4)),
            (find % f"{chairs}'limit':9,'start':0,'end':'9'", page(1)),
            (find % "'by':['lot','amount'],'limit':9,'reverse':true", page(3, 4, 1, 2)),
            (find % "'limit':9,'start':2,'end':4", page(2, 3)),
            (COUNT, "4"),
        )
        play(self.component, bids() + script)

    def test_a_cursor_hides_its_row_and_opens_only_in_its_own_list(self):
        find = "{'find':{'table':'bids','by':['lot','amount'],'limit':1,%s}}"
        first = play(self.component, bids() + call("look", find % "'prefix':['chair']"))
        cursor = re.findall(r"'next':'([\w-]+)'", first)[0]
        self.assertNotIn(b"chair", base64.urlsafe_b64decode(cursor + "=="))
        wrong = [
            f"'prefix':['table'],'cursor':'{cursor}'",
            f"'prefix':['chair'],'reverse':true,'cursor':'{cursor}'",
            f"'prefix':['chair'],'cursor':'{cursor[:-4]}'",
            "'prefix':['chair'],'cursor':'null'",
        ]
        play(self.component, bids() + "".join("!2 " + call("look", find % each) for each in wrong))

    def test_the_last_replies_may_stay_unread_and_the_input_ends_after_the_last_line(self):
        script = call("run", f">{INSERT}", f">{INSERT}")
        script += call("run", f">{INSERT}", ":{'ok':", ":'early'}", "x0") + "= early\n"
        script += call("run", ">{'ok':'read'}", "<", "x0") + "= read\n"
        play(self.component, script + exchange("look", (COUNT, "3")))

    def test_an_error_or_a_duplicate_undoes_the_call(self):
        named = "{'insert':{'table':'bids','value':{'lot':'x','amount':1,'nick-name':'n'}}}"
        script = "!1 " + call("run", INSERT, ">{'err':{'too-little':5}}", "x0")
        script += '= refused with code 1: {"too-little":"5"}\n'
        script += "!3 " + call("run", named, named) + "!3 " + call("run", named, f">{named}")
        script += "!2 " + call("look", "{'find':{'table':'bids','limit':1,'cursor':'?'}}")
        play(self.component, script + '!2 apply {"run":{"script":5}}\n' + exchange("look", (COUNT, "0")))

    def test_a_mistake_is_a_crash_that_changes_nothing_and_names_the_line_and_the_remedy(self):
        second = "line 2 of the program's output"
        mistakes = [
            ("run", ["hello"], [second, "hello", "other text to standard error"]),
            ("run", [">"], [second, "standard error"]),
            ("run", ["{'gte':{}}"], [second, 'unknown request "gte"', "get, set"]),
            ("run", ["{'get':{'table':'bid','key':1}}"], [second, "bids, cells"]),
            ("run", ["{'get':{'table':'bids'}}"], [second, "missing member `key`"]),
            ("run", ["{'get':{'table':'bids','key':1,'limit':1}}"], [second, 'unknown member "limit"']),
            ("run", ["{'get':{'table':'bids','key':1,'key':2}}"], [second, "duplicate key"]),
            (
                "run",
                ["{'insert':{'table':'bids','value':{'lot':1,'amount':1}}}"],
                [second, "value.lot", "string"],
            ),
            (
                "run",
                ["{'insert':{'table':'bids','value':{'lot':'','amount':1,'nickName':''}}}"],
                [second, "nick-name"],
            ),
            ("run", ["{'find':{'table':'bids','by':['lot'],'limit':1}}"], [second, '["lot","amount"]']),
            ("run", ["{'find':{'table':'bids'}}"], [second, "missing member `limit`"]),
            ("run", ["{'count':{'table':'cells'}}"], [second, '"counted": true']),
            ("run", ["{'context':'weather'}"], [second, '"user"']),
            ("run", ["{'after':{'ms':1,'call':{'look':{}}}}"], [second, "run, plain, later"]),
            ("run", [">{'ok':5}", "x0"], [second, "ok: expected string"]),
            ("run", [">{'err':'open'}", "x0"], [second, "closed, too-little"]),
            ("plain", [">{'err':'closed'}", "x0"], [second, "`result` in interface.wit"]),
            ("run", [">{'ok':''}"], ["line 3 of", "follows the last line"]),
            ("run", ["2the cause", "a"], ["the cause", "unreachable"]),
            ("run", [f">{INSERT}", COUNT], ["not read the reply to line 2", "read each reply"]),
            ("run", ["{'request':{'destination':'d','json':1}}"], [second, "needs its `method`"]),
            ("run", ["{'insert':{'table':'cells','value':1}}"], [second, "use `set` with a key"]),
            ("run", ["{'find':{'table':'bids','prefix':[1],'limit':1}}"], [second, "or `by`"]),
            ("run", ["x0"], ["without a last line", '{"ok":ANSWER}']),
            ("run", ["2the reason", ">{'ok':''}", "x3"], ["status 3", "the reason"]),
            ("run", ["<"], ["no reply waits", "flush standard output"]),
            ("run", [f":{COUNT}", "<"], [second, "write a line end"]),
            ("run", ["*9"], [second, "more than 8388608 bytes"]),
        ]
        script = "".join("! " + call(function, INSERT, *steps) for function, steps, _ in mistakes)
        reports = play(self.component, script + exchange("look", (COUNT, "0"))).split("failed as expected")
        for (_, steps, parts), report in zip(mistakes, reports, strict=False):
            with self.subTest(steps):
                self.assertEqual([part for part in parts if part not in report], [], report)
        self.assertEqual(len(reports), len(mistakes) + 1)
        self.assertIn("a query cannot change", play(self.component, "! " + call("look", INSERT)))

    def test_the_context_and_the_system_have_the_values_of_the_log(self):
        parts = {
            "user": "'ann'",
            "roles": "['a','b']",
            "claims": "{'n':9007199254740993}",
            "time": "1767225600000",
            "timer": "null",
        }
        pairs = [(f"{{'context':'{name}'}}", reply) for name, reply in parts.items()] + [("t", "1767225600")]
        script = (
            'user ann --role b,a --claims {"n":9007199254740993}\n'
            + exchange("run", *pairs)
            + exchange("look", *pairs)
        )
        output = play(
            self.component, script + call("run", "r", "r", *["2a line for the log"] * 70) + call("run", "r")
        )
        self.assertIn("a line for the log", output)
        self.assertEqual(
            len(set(re.findall(r"(\d{4,})\|", output)) - {"1767225600", "1767225600000"}), 3, output
        )

    def test_events_timers_messages_and_requests_leave_and_their_replies_arrive_as_calls(self):
        task = "{'later':{'script':'t'}}"
        script = exchange(
            "run",
            ("{'emit':{'event':{'opened':'chair'},'key':'k'}}", "null"),
            ("{'emit':{'event':'closed'}}", "null"),
            (f"{{'after':{{'ms':2000,'call':{task}}}}}", "'1'"),
            (f"{{'every':{{'ms':1000,'call':{task}}}}}", "'2'"),
            ("{'cancel':{'id':'2'}}", "true"),
            ("{'send':{'machine':'bank','call':{'pay':{'cents':9007199254740993}}}}", "'3'"),
            ("{'post':{'destination':'mail','json':{'to':['a']}}}", "'4'"),
            (
                f"{{'request':{{'destination':'api','path':['a b'],'query':{{'q':'1'}},"
                f"'method':'PUT','json':null,'body':'b','reply':{task}}}}}",
                "'5'",
            ),
        )
        output = play(
            self.component, f"{script}events 1\noutbox\nadvance 3s\nsettle 5 answered 200 ok\n!2 apply {task}"
        )
        for part in ['{"opened":"chair"}', "closed", '{"pay":{"cents":9007199254740993}}', '{"to":["a"]}']:
            self.assertIn(part, output)
        self.assertEqual(len(re.findall(r"176722560[23]\|", output)), 2, output)

    def test_hooks_arrive_as_calls_and_an_upgrade_renames_a_field_and_adds_an_index(self):
        def change(tables):
            table = tables["tables"][0]
            table["versions"][0]["type"]["record"][0] |= {"name": "item", "formerly": ["lot"]}
            table["indexes"] = [{"fields": ["item", "amount"]}, {"fields": ["amount"]}]

        project = self.variant("renamed")
        change_tables(project, change)
        script = (
            f"upgrade {build(project)} {json.dumps({'script': INSERT.replace('lot', 'item')})}\nadvance 1m\n"
        )
        rows = "['1',{'item':'x','amount':'1','state':'open'}],['2',{'item':'x','amount':'1','state':'open'}]"
        script += exchange(
            "look",
            ("{'find':{'table':'bids','by':['amount'],'limit':9}}", f"{{'rows':[{rows}],'next':null}}"),
        )
        play(self.component, script, "--init", json.dumps({"script": INSERT}))

    def test_declarations_that_cannot_work_fail_the_build_with_a_remedy(self):
        def field(tables):
            return tables["tables"][0]["versions"][0]["type"]["record"][3]

        project = self.variant("refused")
        for change, part in [
            (lambda it: it["tables"][1]["versions"].append({"version": 2, "type": "u8"}), "keep version 1"),
            (lambda it: it["tasks"][0].update(name="run"), "are named `run`"),
            (lambda it: field(it).update(name="theState"), '"theState" cannot be a name'),
            (lambda it: field(it).update(type={"set": "u8"}, default=[]), "cannot use the type `set`"),
        ]:
            shutil.copy(HERE / "relay/tables.json", project)
            change_tables(project, change)
            self.assertIn(part, attempt("module", "build", project).stderr)
        (project / "interface.wit").unlink()
        self.assertIn("needs a file interface.wit", attempt("module", "build", project).stderr)
        self.assertIn("has no compiler yet", attempt("module", "build", new(self.folder, "empty")).stderr)

    def test_the_example_of_the_manual_passes_its_scenario(self):
        parts = (HERE / "../../docs/guests/programs.md").read_text().split("```")
        script = ""
        for text, block in zip(parts[::2], parts[1::2], strict=False):
            name, body = re.search(r"`([^`]+)`:\s*$", text), block.split("\n", 1)[1]
            script += f"cat >{name[1]} <<'END'\n{body}END\n" if name else body
        output = run("sh", "-e", "-c", f'statehouse() {{ "{STATEHOUSE}" "$@"; }}\n{script}', cwd=self.folder)
        self.assertIn('[7,{"points":11}]', output)
