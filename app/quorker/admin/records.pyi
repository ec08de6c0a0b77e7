# Shows type checkers the former path of `quorker.records`. See `quorker.runtime.former_names`.

from quorker.records import *
