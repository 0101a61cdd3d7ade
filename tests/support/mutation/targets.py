"""Says which packages of the core each short run must guard."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Target:
    size: str
    packages: tuple[str, ...]
    sample: int
    most_files: int | None = None
    """A mutant only meets so many files of tests. Code that runs at each start would otherwise meet nearly all."""
    unrelated: tuple[str, ...] = ()
    """Tests of this size that are about other code. Leaving them out saves time, and can only lower the share."""

    @property
    def options(self):
        return [f"--size={self.size}", *(f"--ignore={path}" for path in self.unrelated)]


def _below(folder, names):
    return [f"tests/{folder}/{name}" for name in names.split()]


TARGETS = {
    "inbox": Target("inbox", ("inbox", "handler", "consume"), sample=60),
    "quick": Target(
        "quick",
        ("restore", "retention", "repair", "setup", "quarantine"),
        sample=40,
        most_files=8,
        unrelated=(
            "tests/contract",
            *_below("faults", "commit/test_lane.py commit/test_platform.py first_time network simulation"),
            *_below("integration", "docs mysql sandbox receiver/core/handler receiver/core/inbox"),
            *_below("unit", "cli docs mysql network packaging page protocol runtime sdk server terminal"),
            "tests/unit/receiver/core/inbox",
        ),
    ),
}
