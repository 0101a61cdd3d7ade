"""Make the history of a seed. Each step is more likely when the earlier ones have given it something to work on."""

import random
import re


def generate(seed, length, *, is_mixed=False):
    """A history that `is_mixed` also deploys the old version."""
    chance = random.Random(seed)
    # Leaving out whole kinds of steps lets the others meet more often.
    left_out = {name for name, share in _LEFT_OUT.items() if chance.random() < share}
    steps = [chance.choice(["release", "release", "node old", "receiver old"])] if is_mixed else []
    steps += ["earlier"] * chance.choice([0, 0, 1, 2]) + ["backup early"] * (chance.random() < 0.1)
    while len(steps) < length:
        weights = {name: weight for name, weight in _weights(steps, is_mixed=is_mixed).items() if name not in left_out}
        (name,) = chance.choices(list(weights), list(weights.values()))
        steps.append(_with_slip(_with_arguments(name, chance), chance))
    return steps[:length]


_LEFT_OUT = {"backup_orbit": 0.75, "close": 0.35, "retention": 0.5, "rename": 0.5, "pause": 0.5, "crash": 0.5}
_LEFT_OUT |= {"scale": 0.7, "twin": 0.7, "stray": 0.6, "rerun": 0.5, "reprocess": 0.3}
_SLIP = re.compile(r"^(crash|twice|(interrupted|abandoned|elsewhere) \w+) ")
_SLIP_SHARE = 0.3
_RECEIVERS_COMMANDS = ("discard", "retry", "redeliver", "subscribe", "replay", "dismiss", "prune", "reprocess")
_COMMANDS = (*_RECEIVERS_COMMANDS, "rerun", "advice", "rename", "pause", "resume", "close", "restore", "retention")
_CAN_BE_ABANDONED = ("retry", "redeliver", "prune", "rerun", "reprocess --rebuild", "replay --missing", "replay --gap")
"""After any other command that has died, nobody knows what the operator has decided."""


def _weights(steps, *, is_mixed):
    names = [_SLIP.sub("", step).split()[0] for step in steps]

    def has(name, *, since=()):
        """Whether there is such a step, and none of `since` after it."""
        return next((found for found in reversed(names) if found == name or found in since), None) == name

    is_broken = has("fail", since=["fix"]) or has("spoil", since=["fix"])
    has_refusal = has("fail") or has("spoil")
    is_closed = has("close", since=["subscribe", "advice"])
    is_stopped = any(has(name, since=["start", "subscribe"]) for name in ("stop", "kill"))
    is_stopped |= bool(steps) and steps[-1].startswith("crash")
    return {
        "arrive": 10 if is_closed else 4,
        "fail": 3 if is_broken else 6,
        "spoil": 1.5 * has("arrive"),
        "worsen": 5 * is_broken,
        "fix": is_broken * (14 if has("discard", since=["fix"]) else 3),
        "expire": 2 * is_broken,
        "wait": 2,
        "discard": has_refusal * (12 if has("fail", since=["discard", "fix"]) else 2),
        "retry": has_refusal * (16 if has("discard", since=["retry"]) and not is_broken else 3),
        "redeliver": has_refusal * (5 if is_broken else 1.5),
        "pause": 1,
        "resume": 6 * has("pause", since=["resume"]),
        "close": 0 if is_closed else 3,
        "subscribe": 12 if is_closed else 0.5,
        "rename": 2,
        "start": 10 * is_stopped,
        "stop": 0.7,
        "restart": 3 if is_broken else 0.3,
        "kill": 0.7,
        "crash": 2,
        "backup": 2 if has("backup") else 12,
        "restore": has("backup") * (1 if names[-1:] in (["backup"], ["restore"]) else 6),
        "backup_orbit": 1 if has("backup_orbit") else 5,
        "restore_orbit": 3 * has("backup_orbit"),
        "replay": 6 if is_broken else 4,
        "advice": 4 if is_closed or is_broken else 1.5,
        "dismiss": 3 if has("close") or has("earlier") else 0.7,
        "reprocess": 4,
        "rerun": 2.5,
        "scale": 1.5,
        "twin": 1,
        "stray": 1,
        "prune": 6 if has("retention", since=["prune"]) else 1,
        "retention": 4,
        "migrate": 3 * has("release", since=["migrate"]),
        "node": 2 * is_mixed,
        "receiver": 3 * is_mixed,
        "commands": 3 * is_mixed,
    }


def _with_slip(step, chance):
    if not step.startswith(_COMMANDS) or chance.random() >= _SLIP_SHARE:
        return step
    actions = chance.choice([1, 1, 2, 2, 3, 4, 5, 7])
    slips = ["twice", f"interrupted {actions}"]
    if step.startswith(_CAN_BE_ABANDONED):
        slips += [f"abandoned {actions}"] * 2
    if step.startswith(_RECEIVERS_COMMANDS):
        slips += ["elsewhere staging", "elsewhere copy"]
    return f"{chance.choice(slips)} {step}"


def _with_arguments(name, chance):
    position = chance.choice([0, 0, 0, 1, 1, 2, 3])
    anywhere = chance.randrange(8)
    retries = [f"{position} --include-discarded", f"{position} page"]
    choices = {
        "arrive": ["", "", "other"],
        "fail": ["", "", "", "other"],
        "spoil": [f"{anywhere}"],
        "worsen": [f"{position}"],
        "discard": [f"{position}", f"{position}", f"{position} page", f"{position} orbit"],
        "retry": [*retries, *retries, f"{position}", "--all"],
        "crash": ["arrive", "redeliver", "replay --all", "advice", *(f"retry {retry}" for retry in retries)],
        "restore": [f"{position}"] * 3
        + [f"{position} {way}" for way in ("running", "meddling", "restarting", "hasty")],
        "replay": ["--missing", "--all", "--all", "--gap", "--earlier", f"--since {anywhere}", f"--task {anywhere}"],
        "dismiss": ["", "", "--gap", "--earlier"],
        "reprocess": ["", "--idempotent", "--rebuild", "--rebuild"],
        "rerun": [f"{position}"],
        "scale": ["2", "2", "1"],
        "stray": ["staging", "copy"],
        "prune": ["", "--tasks", "--tasks"],
        "retention": ["queue", "worker"],
        "node": ["old", "new"],
        "receiver": ["old", "new"],
        "commands": ["old", "new"],
    }
    return f"{name} {chance.choice(choices.get(name, ['']))}".strip()
