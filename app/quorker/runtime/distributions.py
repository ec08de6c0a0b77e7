"""Tells the modules of other people's packages from those of the project.

The location of a file does not tell, because a project may be installed into site-packages too. So
this module reads the list of files that an installer records for each distribution. A module that
no such list names, as in a checkout or an editable install, belongs to the project.
"""

import re
from collections.abc import Collection
from importlib.metadata import distributions
from importlib.util import find_spec
from pathlib import Path
from typing import Final

_NEEDS_QUORKER: Final = re.compile(r"quorker(?![\w.-])", re.IGNORECASE)


def foreign_distribution(module: str, project_modules: Collection[str]) -> str:
    """Return the name of the distribution that has installed a module, or "" if the module may
    belong to the project.

    A distribution belongs to the project if it has the top-level package of one of
    `project_modules`, or if it depends on quorker.
    """
    spec = find_spec(module)
    if spec is None or spec.origin is None:
        return ""
    file = Path(spec.origin)
    depth = module.count(".")
    if spec.submodule_search_locations is not None:
        depth += 1
    if depth >= len(file.parents):
        return ""
    root = file.parents[depth]
    own = {name.partition(".")[0] for name in project_modules}
    for each in distributions(path=[str(root)]):
        # `each.files` would do, but takes about a second for all distributions of a project.
        paths = [line.partition(",")[0] for line in (each.read_text("RECORD") or "").splitlines()]
        if file.relative_to(root).as_posix() in paths:
            has_project = any(path.partition("/")[0].removesuffix(".py") in own for path in paths)
            return "" if has_project or any(map(_NEEDS_QUORKER.match, each.requires or ())) else each.name
    return ""
