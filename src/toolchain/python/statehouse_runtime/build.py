"""Imports the machine during the build, and reports the result to `statehouse module build`."""

import gc
import importlib
import importlib.util
import json
import os
import sys
from types import ModuleType

from . import (
    archive,
    bindings,
    contents,
    determinism,
    errors,
    files,
    heap,
    importer,
    layout,
    scan,
    unsupported,
)


def load() -> dict[str, object]:
    """Returns the objects that the component exports, by the names of their classes."""
    contents.add_time_zones()
    for part in (unsupported, determinism, bindings):
        part.install()
    os.chdir(layout.PROJECT)
    try:
        if not importlib.util.find_spec(layout.MACHINE):
            raise scan.BuildError("the machine is missing: put machine.py in the project, src or src/PACKAGE")
        machine = importlib.import_module(layout.MACHINE)
        with importer.top_level_of(scan.file_of(machine)):
            exports = _exports(machine)
        imported = scan.prepare_functions()
        # The modules that only functions import may have declared more tables.
        if find_tables := getattr(exports.get("Behavior"), "statehouse_find_tables", None):
            find_tables()
        opened = sorted(files.opened)
        contents.add_modules(imported)
    except BaseException as error:
        is_final = isinstance(error, scan.BuildError)
        _report(str(error) if is_final else errors.describe(error, building=True))
        raise
    _report(None, opened=opened, packed=files.packed(), made=archive.made)
    with open(layout.SCRATCH + "lasting.bin", "wb") as file:
        file.write(heap.lasting_addresses())
    files.opened.clear()
    importer.seal()
    determinism.reset()
    # A collection in a fresh instance would otherwise touch, and so copy, every page with an object.
    gc.collect()
    gc.freeze()
    heap.close_holes()
    # Last, so that the interpreter's lists of free objects stay filled.
    determinism.warm_up()
    if warm_up := getattr(exports.get("Behavior"), "statehouse_warm_up", None):
        warm_up()
    return exports


def _exports(machine: ModuleType) -> dict[str, object]:
    # A typed machine has only functions. Its library dispatches to them.
    if "statehouse" in sys.modules and not hasattr(machine, "Behavior"):
        # A quick build has all imports, but must fail where a full one would.
        unused = {f"wit_world.imports.{name}" for name in layout.UNUSED_IMPORTS}
        hidden = {name: sys.modules.pop(name) for name in sorted(unused & sys.modules.keys())}
        vars(machine)["Behavior"] = importlib.import_module("statehouse.component").behavior_of(machine)
        sys.modules.update(hidden)
    exports = {}
    for name, wrap in (("Behavior", bindings.behavior), ("Snapshot", bindings.snapshot)):
        if hasattr(importlib.import_module("wit_world.exports"), name):
            if not hasattr(machine, name):
                raise scan.BuildError(
                    f"machine.py has no class `{name}`; derive one from `wit_world.exports.{name}`"
                )
            exports[name] = wrap(getattr(machine, name))
    return exports


def _report(error: str | None, **inputs: list[str]) -> None:
    with open(layout.SCRATCH + "report.json", "w", encoding="utf-8") as file:
        json.dump({"error": error, "warnings": errors.warnings, **inputs}, file)
