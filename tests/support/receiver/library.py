"""The examples of docs/reference/library.md."""

import re

from sqlalchemy import NullPool, create_engine

from tests.support.checkout import ROOT

HANDLER, LIFESPAN, TEST, WITH_FILTER, WITH_METADATA = re.findall(
    r"```python\n(.*?)```", (ROOT / "docs/reference/library.md").read_text(), re.DOTALL
)


def engine_of(dsn):
    """An application's own engine."""
    return create_engine(dsn.render().replace("mysql:", "mysql+pymysql:", 1).partition("?")[0], poolclass=NullPool)
