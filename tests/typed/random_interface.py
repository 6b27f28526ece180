#!/usr/bin/env python3
"""Writes a random interface and values for it, in the format of the folder `examples`.

    tests/typed/random_interface.py SEED DIRECTORY

The encoding here follows docs/encoding.md and shares no code with the libraries that it tests.
"""

import base64
import json
import math
import random
import struct
import sys
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

FUNCTIONS = 24
VALUES = 8
DEPTH_MAX = 3
# Among them are keywords of each language, and names that libraries and generated code are likely to use.
WORDS = [
    "account", "order-line", "a", "v2", "http-url", "class", "type", "self", "func", "none", "error", "client",
    "unknown", "result", "string", "list", "map", "import", "default", "match", "value", "ok", "tag", "crate",
    "new", "true", "option", "int", "to-string", "context", "range", "async",
]  # fmt: skip
CHARACTERS = 'ab Z0"\\/\n\r\t\b\f\x00\x1f\x7f<>&$`{}äß\u2028\ufeff世\uff5e😀\U0010ffff'


@dataclass
class Value:
    """Two JSON texts of a value: one that readers must accept, and the one that writers must produce."""

    accepted: str
    written: str


@dataclass
class Type:
    wit: str
    draw: Callable[[], Value]


def same(text: str) -> Value:
    return Value(text, text)


def quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)


def float_text(digits: str) -> str:
    """Writes a decimal number as ECMAScript does."""
    sign, figures, exponent = Decimal(digits).normalize().as_tuple()
    text = "".join(map(str, figures))
    if text == "0":
        return "-0.0" if sign else "0"
    point = len(text) + int(exponent)
    if len(text) <= point <= 21:
        text += "0" * (point - len(text))
    elif 0 < point <= 21:
        text = f"{text[:point]}.{text[point:]}"
    elif -6 < point <= 0:
        text = "0." + "0" * -point + text
    else:
        text = f"{text[0]}{'.' * (len(text) > 1)}{text[1:]}e{point - 1:+}"
    return "-" * sign + text


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.type_names = self.random.sample(WORDS, 14)
        self.definitions: list[str] = []
        self.named: list[Type] = []

    def array(self, items: list[Value]) -> Value:
        return Value(f"[{' , '.join(i.accepted for i in items)}]", f"[{','.join(i.written for i in items)}]")

    def object(self, members: list[tuple[str, Value]], omits_null: bool = False) -> Value:
        accepted = [f"{json.dumps(name)}: {value.accepted}" for name, value in members]
        self.random.shuffle(accepted)
        kept = [(name, value) for name, value in members if not (omits_null and value.written == "null")]
        written = [f"{quoted(name)}:{value.written}" for name, value in kept]
        return Value("{" + ",\n".join(accepted) + "}", "{" + ",".join(written) + "}")

    def integer(self, signed: bool, bits: int) -> Type:
        low, high = (-(1 << bits - 1), (1 << bits - 1) - 1) if signed else (0, (1 << bits) - 1)

        def draw() -> Value:
            number = str(self.random.choice([low, high, 0, self.random.randint(low, high)]))
            if bits < 64:
                return same(number)
            return Value(self.random.choice([number, quoted(number)]), quoted(number))

        return Type(f"{'s' if signed else 'u'}{bits}", draw)

    def any_integer(self) -> Type:
        return self.integer(self.random.random() < 0.5, self.random.choice([8, 16, 32, 64]))

    def f64(self) -> Value:
        number = struct.unpack("d", self.random.randbytes(8))[0]
        if self.random.random() < 0.5 or not math.isfinite(number):
            number = self.random.uniform(-1, 1) * 10 ** self.random.randint(-9, 23)
        return Value(f"{number:.17e}", float_text(repr(number)))

    def f32(self) -> Value:
        # Six digits always survive in an f32, so they are also its shortest form.
        digits = f"{self.random.randint(-999_999, 999_999)}e{self.random.randint(-30, 30)}"
        return Value(digits, float_text(digits))

    def text(self, length: int) -> Value:
        text = "".join(self.random.choices(CHARACTERS, k=length))
        return Value(json.dumps(text), quoted(text))

    def bytes(self) -> Value:
        return same(quoted(base64.b64encode(self.random.randbytes(self.random.randint(0, 7))).decode()))

    def string(self) -> Type:
        return Type("string", lambda: self.text(self.random.randint(0, 6)))

    def simple(self) -> Type:
        return self.random.choice([
            self.any_integer(),
            self.any_integer(),
            self.string(),
            Type("bool", lambda: same(self.random.choice(["true", "false"]))),
            Type("f32", self.f32),
            Type("f64", self.f64),
            Type("char", lambda: self.text(1)),
            Type("list<u8>", self.bytes),
        ])  # fmt: skip

    def any(self, depth: int) -> Type:
        if depth >= DEPTH_MAX or self.random.random() < 0.25:
            return self.simple()
        if self.named and self.random.random() < 0.15:
            return self.random.choice(self.named)
        kinds: list[Callable[[int], Type]] = [self.list_of, self.option, self.tuple_of, self.map_of, self.result]
        if self.type_names:
            kinds += [self.record, self.record, self.variant, self.variant, self.enum, self.flags]
        return self.random.choice(kinds)(depth + 1)

    def other_than(self, prefix: str, depth: int) -> Type:
        while (found := self.any(depth)).wit.startswith(prefix):
            pass
        return found

    def list_of(self, depth: int) -> Type:
        item = self.other_than("u8", depth)
        count = self.random.randint
        return Type(f"list<{item.wit}>", lambda: self.array([item.draw() for _ in range(count(0, 3))]))

    def option(self, depth: int) -> Type:
        some = self.other_than("option<", depth)
        return Type(f"option<{some.wit}>", lambda: self.random.choice([same("null"), some.draw()]))

    def tuple_of(self, depth: int) -> Type:
        items = [self.any(depth) for _ in range(self.random.randint(1, 4))]
        wit = f"tuple<{', '.join(item.wit for item in items)}>"
        return Type(wit, lambda: self.array([item.draw() for item in items]))

    def map_of(self, depth: int) -> Type:
        key, value = self.random.choice([self.string(), self.any_integer()]), self.any(depth)

        def draw() -> Value:
            keys = {str(json.loads(key.draw().written)) for _ in range(self.random.randint(0, 4))}
            return self.object([(text, value.draw()) for text in sorted(keys, key=str.encode)])

        return Type(f"map<{key.wit}, {value.wit}>", draw)

    def result(self, depth: int) -> Type:
        ok, err = (self.any(depth) if self.random.random() < 0.7 else None for _ in range(2))
        wit = f"result<{ok.wit if ok else '_'}, {err.wit}>" if err else f"result<{ok.wit}>" if ok else "result"

        def draw() -> Value:
            name, side = self.random.choice([("ok", ok), ("err", err)])
            return self.object([(name, side.draw() if side else same("null"))])

        return Type(wit, draw)

    def members(self) -> list[str]:
        return self.random.sample(WORDS, self.random.randint(1, 5))

    def define(self, keyword: str, name: str, members: list[str], draw: Callable[[], Value]) -> Type:
        self.definitions.append(f"{keyword} %{name} {{ {', '.join('%' + member for member in members)} }}")
        self.named.append(Type(f"%{name}", draw))
        return self.named[-1]

    def record(self, depth: int) -> Type:
        name = self.type_names.pop()
        fields = [(member, self.any(depth)) for member in self.members()]

        def draw() -> Value:
            return self.object([(member, field.draw()) for member, field in fields], omits_null=True)

        return self.define("record", name, [f"{member}: {field.wit}" for member, field in fields], draw)

    def variant(self, depth: int) -> Type:
        name = self.type_names.pop()
        cases = [(member, self.any(depth) if self.random.random() < 0.7 else None) for member in self.members()]

        def draw() -> Value:
            member, case = self.random.choice(cases)
            return self.object([(member, case.draw())]) if case else same(quoted(member))

        return self.define("variant", name, [f"{m}({case.wit})" if case else m for m, case in cases], draw)

    def enum(self, _depth: int) -> Type:
        cases = self.members()
        return self.define("enum", self.type_names.pop(), cases, lambda: same(quoted(self.random.choice(cases))))

    def flags(self, _depth: int) -> Type:
        flags = self.members()

        def draw() -> Value:
            chosen = [same(quoted(flag)) for flag in flags if self.random.random() < 0.5]
            return Value(self.array(chosen[::-1]).accepted, self.array(chosen).written)

        return self.define("flags", self.type_names.pop(), flags, draw)


def write(seed: int, directory: Path) -> None:
    generator = Generator(seed)
    # A function that returns a `result` can refuse, which is no echo.
    functions = {f"echo-n{number}": generator.other_than("result", 0) for number in range(FUNCTIONS)}
    lines = [f"package example:seed{seed};", "interface types {"]
    lines += [f"  {definition}" for definition in generator.definitions]
    lines += ["}", "interface commands {", f"  use types.{{{', '.join(named.wit for named in generator.named)}}};"]
    lines += [f"  {name}: func(value: {kind.wit}) -> {kind.wit};" for name, kind in functions.items()]
    values = [(name, kind.draw()) for name, kind in functions.items() for _ in range(VALUES)]
    valid = [{"function": name, "input": value.accepted, "output": value.written} for name, value in values]
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "interface.wit").write_text("\n".join([*lines, "}", ""]))
    (directory / "cases.json").write_text(json.dumps({"valid": valid, "invalid": [], "keys": []}, indent=1))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    write(int(sys.argv[1]), Path(sys.argv[2]))
