"""Loads machines from source text."""

import importlib.util
import itertools
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

Load = Callable[[str], Any]
IMPORTS = "import enum\nfrom dataclasses import *\nfrom statehouse import *\n"
NUMBERS = itertools.count()


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Load:
    def load(source: str) -> Any:
        file = tmp_path / f"machine{next(NUMBERS)}.py"
        file.write_text(IMPORTS + textwrap.dedent(source))
        spec = importlib.util.spec_from_file_location(file.stem, file)
        assert spec and spec.loader
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, file.stem, module)
        spec.loader.exec_module(module)
        return module

    return load
