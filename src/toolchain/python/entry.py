"""The module that componentize-py imports. `statehouse module build` overwrites this file each time."""

import importlib

from statehouse_runtime import files, importer, standard_library

# From here on, the standard library is imported from bytecode, which is faster than from source.
files.install()
files.add(standard_library.ARCHIVE)
importer.install()

_exports: dict[str, object] = importlib.import_module("statehouse_runtime.build").load()


# componentize-py calls these in place of the classes, after the build has ended.
def Behavior() -> object:
    return _exports["Behavior"]


def Snapshot() -> object:
    return _exports["Snapshot"]
