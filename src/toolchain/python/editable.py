"""Copies the editable packages that an environment imports through hooks, which a component does not run.

The environment's own Python runs this, with the target folder, the project's folder and the distributions.
"""

import importlib.util
import shutil
import sys
from pathlib import Path


def locations(distributions: list[str]) -> dict[str, Path]:
    """Returns the file or folder of each module."""
    found = {}
    for name in distributions:
        if (spec := importlib.util.find_spec(name)) and spec.origin and spec.has_location:
            found[name] = Path(spec.origin).parent if spec.submodule_search_locations else Path(spec.origin)
    # setuptools also has namespace packages, and modules with other names than their distribution.
    for hook, module in list(sys.modules.items()):
        if hook.startswith("__editable__"):
            for name, path in getattr(module, "MAPPING", {}).items():
                found[name] = Path(path) if Path(path).exists() else Path(f"{path}.py")
    return found


def copy(target: Path, project: Path, distributions: list[str]) -> None:
    def ignored(folder: str, names: list[str]) -> list[str]:
        return [name for name in names if name.startswith(".") or Path(folder, name) == target.parent]

    mounted = [project, *(Path(folder).resolve() for folder in sys.path)]
    for name, source in locations(distributions).items():
        path = Path(name.replace(".", "/") + ("" if source.is_dir() else source.suffix))
        if not source.exists() or any(folder / path == source.resolve() for folder in mounted):
            continue
        (target / path).parent.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            shutil.copytree(source, target / path, ignore=ignored, dirs_exist_ok=True)
        else:
            shutil.copy2(source, target / path)


copy(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:])
