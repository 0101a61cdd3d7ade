"""docs/reference/http.md: a real node answers the requests on the page as the page says."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any

from tests.support.contract.examples import Names
from tests.support.contract.pages import Page

if TYPE_CHECKING:
    from tests.support.platform.nodes import Api

PAGE = Page("reference/http.md")
QUEUE = "0a1b2c3d4e5f60718293a4b5c6d7e8f9"
EXAMPLE = re.compile(
    r"^```http\n(\w+) (\S+)\n((?:[\w-]+: [^\n]*\n)*)\n?(.*?)^```\n\n```json (\d+)\n(.*?)^```$", re.MULTILINE | re.DOTALL
)


async def test_a_node_answers_the_examples_as_the_page_says(api: Api, credentials: dict[str, Any]) -> None:
    names = Names({QUEUE: api.queue_id, "billing": credentials["namespace"]})
    examples = EXAMPLE.findall(PAGE.text)
    for method, path, headers, body, status, said in examples:
        given = dict(line.split(": ", 1) for line in headers.splitlines())
        if body:
            given["Content-Type"] = "application/json"
        answer = await api.http.request(method, names.text(path), headers=given, content=names.text(body))
        assert answer.status_code == int(status), (method, path, answer.text)
        # Numbers are compared as text, because a payload keeps it.
        expected, got = (json.loads(one, parse_float=str) for one in (said, answer.text))
        names.compare(expected, got, f"{method} {path}")
    assert len(examples) == PAGE.text.count("```http\n") > 0
