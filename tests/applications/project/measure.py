"""`measure.py NAME SEEDS` searches one simulation, prints the summary, and writes result.json."""

import json
import os
import sys
from pathlib import Path

from applications_sim import SIMULATIONS

search = SIMULATIONS[sys.argv[1]]().search(int(sys.argv[2]))
failure = f"seed {search.failure.case.seed}: {search.failure.violation}" if search.failure else ""
print(search.evidence())
result = {
    "failure": failure or "; ".join(f"not tested: {each}" for each in search.missing),
    "is_deterministic": not any("deterministic" in each for each in search.warnings),
    "seconds": sum(os.times()[:4]) / search.runs,  # with the processes of PostgreSQL
}
Path("result.json").write_text(json.dumps(result))
