"""The alerts and the dashboard only ask for metrics, labels and values that a receiver and a node really have."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Final

import httpx
import pytest
import yaml

from orbit.server.run.monitor import Monitor
from receiver.core.settings import load_consume_settings
from tests.support.checkout import ROOT
from tests.support.processes.scraped import Scraped
from tests.support.receiver.fixtures.beat_rows import write_lease
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    message,
    outcome,
    receiver_variables,
    subscribe,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.support.platform.nodes import Api, Node
    from tests.support.receiver.fixtures.database import ReceiverDatabase

PAGES: Final = ROOT / "docs/monitoring"
RULES: Final = [
    rule for group in yaml.safe_load((PAGES / "alerts.yml").read_text())["groups"] for rule in group["rules"]
]

_TEXT: Final = re.compile(r'"[^"]*"')
_SELECTOR: Final = re.compile(r"(\w+)\{([^}]*)\}")
_MATCHER: Final = re.compile(r'(\w+)(=~|!=|=)"([^"]*)"')
_GROUPING: Final = re.compile(r"\b(?:by|on) \(([\w, ]+)\)")
_NAME: Final = re.compile(r"(?<![\w.])[a-z]\w*\b(?! *\()")
_OPERATORS: Final = {"and", "or", "unless"}
_ADDED: Final = {"up", "job", "instance"}
"""Prometheus itself adds this metric and these labels."""


def expressions() -> Iterator[str]:
    """Every expression in the two files."""
    yield from (rule["expr"] for rule in RULES)
    for panel in json.loads((PAGES / "dashboard.json").read_text())["panels"]:
        yield from (target["expr"] for target in panel.get("targets", ()))


def names(expression: str) -> set[str]:
    """The metrics in an expression: every word that is no function, operator, label or duration."""
    bare = re.sub(r"\{[^}]*\}|\[\w+\]", "", _GROUPING.sub("", _TEXT.sub("", expression)))
    return set(_NAME.findall(bare)) - _OPERATORS


def unknown(expression: str, scraped: Scraped) -> Iterator[str]:
    """What an expression asks for that the scrape does not have."""
    asked = names(expression)
    assert asked, expression
    yield from asked - scraped.labels.keys() - _ADDED
    labels = set().union(*(scraped.labels.get(name, set()) for name in asked))
    yield from {label for found in _GROUPING.findall(expression) for label in found.split(", ")} - labels - _ADDED
    for name, matchers in _SELECTOR.findall(expression):
        known = {part for key in scraped if isinstance(key, tuple) and key[0] == name for part in key[1:]}
        for label, operator, value in _MATCHER.findall(matchers):
            if label not in scraped.labels.get(name, ()):
                yield f"{name}{{{label}}}"
            for one in value.split("|"):
                if not any(re.fullmatch(one, part) if operator == "=~" else one == part for part in known):
                    yield f"{name}{{{label}={one}}}"


@pytest.mark.long
async def test_every_expression_finds_what_it_asks_for(
    tmp_path: Path, node: Node, credentials: dict[str, Any], receiver: ReceiverDatabase, api: Api
) -> None:
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    node.platform.tally.answered(503, 0.1)
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    await write_lease(receiver.dsns.admin, load_consume_settings(variables).scope)
    async with ReceiverProcess("consume", "--http", "127.0.0.1:0", variables=variables) as process:
        (line,) = await process.logged(message("monitoring"))
        await process.logged(outcome("applied"))
        async with httpx.AsyncClient() as client:
            text = (await client.get(f"http://{line['address']}/metrics")).text
    page = await Monitor(node.platform, node.app.state.sweeper).metrics()
    # Both have metrics about their process.
    scraped = Scraped("".join(part for part in (text, page.body.decode()[: page.body.index(b"# HELP process_")])))

    assert {one: missing for one in expressions() if (missing := list(unknown(one, scraped)))} == {}
    assert list(unknown('sum by (colour) (receiver_evnts_total{outcome="x"})', scraped)) != []


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: str(rule["alert"]))
def test_each_alert_has_a_severity_and_a_section_that_says_what_to_do(rule: dict[str, Any]) -> None:
    assert rule["labels"]["severity"] in {"page", "ticket"}
    assert rule["annotations"]["summary"].endswith(".")
    assert f"\n### {rule['alert']}\n" in (ROOT / "docs/operations.md").read_text()
