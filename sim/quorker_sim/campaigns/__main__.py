"""The command line of the campaigns."""

import sys
from collections.abc import Sequence

from cyclopts import App as Program

from quorker.cli.program import exit_code_of
from quorker_sim.campaigns.checks import check, check_determinism
from quorker_sim.campaigns.measurements import decisions, lines, pairs, score
from quorker_sim.search.real_process import OWN_PROCESS
from quorker_sim.world.warning import printed_warnings

program = Program(name="python -m quorker_sim.campaigns", result_action="return_value")
for campaign in (check, check_determinism, score, decisions, lines, pairs):
    program.command(printed_warnings()(campaign))


def main(arguments: Sequence[str]) -> int:
    return exit_code_of(lambda: program(arguments, exit_on_error=False, print_error=False))


if __name__ == "__main__":
    OWN_PROCESS.set()
    sys.exit(main(sys.argv[1:]))
