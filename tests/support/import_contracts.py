"""A type of contract for import-linter, which `.importlinter` uses."""

from copy import deepcopy
from functools import cache

import grimp
from importlinter.contracts.forbidden import ForbiddenContract


class ForbiddenAtRuntime(ForbiddenContract):
    """A `forbidden` contract that does not count imports under `if TYPE_CHECKING`.

    import-linter can only exclude those for all contracts of a file, and the other contracts must count them.
    """

    type_name = "forbidden_at_runtime"

    def check(self, graph, verbose):
        runtime_graph = _build_runtime_graph(*self.session_options["root_packages"])
        return super().check(deepcopy(runtime_graph), verbose)  # a check removes its ignored imports from the graph


@cache
def _build_runtime_graph(*packages):
    # A cache on disk would be shared with import-linter's own graph, and hide the changes that that one has seen.
    return grimp.build_graph(
        *packages, include_external_packages=True, exclude_type_checking_imports=True, cache_dir=None
    )
