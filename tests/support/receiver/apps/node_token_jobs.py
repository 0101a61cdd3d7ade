"""An App whose task writes down the node's address and token, which it finds in memory, and its own environment."""

import gc
import os
from pathlib import Path

from receiver import App
from receiver.embedded.node import EmbeddedNode

app = App()


@app.task("spy.report", every_s=1)
def report():
    gc.unfreeze()
    # `get_objects` would also hold a tuple that another thread is filling, which then fails with a SystemError.
    (node,) = (one for one in gc.get_referrers(EmbeddedNode) if type(one) is EmbeddedNode)
    draft = Path(os.environ["SPY_REPORT"] + ".draft")
    draft.write_text(f"{node.url}\n{node.token.reveal()}\n{dict(os.environ)}")
    draft.rename(os.environ["SPY_REPORT"])
