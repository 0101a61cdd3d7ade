"""A fault proxy for MySQL and for WebSockets, for tests and demonstrations only.

It imports nothing from the other packages and is not part of the wheel. See toxiproxy/README.md.
"""

from __future__ import annotations

from toxiproxy.common.faults import (
    Armed,
    CutAfterCommit,
    CutAfterStatement,
    CutAtFrame,
    CutBeforeCommit,
    CutInHandshake,
    DarkLink,
    DelayCommitOk,
    DropCommitOk,
    DropFrame,
    DropReply,
    End,
    Fault,
    HoldCommit,
    HoldFrame,
    RefuseConnect,
    RepeatFrame,
    ReplaceCommitOk,
    SilentConnect,
    UnfiredFault,
    UnrecognisedTraffic,
)
from toxiproxy.common.journal import Entry, Journal, Point
from toxiproxy.delay import DelayProxy
from toxiproxy.mysql.proxy import MySQLProxy
from toxiproxy.mysql.transactions import TransactionTrace
from toxiproxy.websocket.relay import FrameRelay

__all__ = [
    "Armed",
    "CutAfterCommit",
    "CutAfterStatement",
    "CutAtFrame",
    "CutBeforeCommit",
    "CutInHandshake",
    "DarkLink",
    "DelayCommitOk",
    "DelayProxy",
    "DropCommitOk",
    "DropFrame",
    "DropReply",
    "End",
    "Entry",
    "Fault",
    "FrameRelay",
    "HoldCommit",
    "HoldFrame",
    "Journal",
    "MySQLProxy",
    "Point",
    "RefuseConnect",
    "RepeatFrame",
    "ReplaceCommitOk",
    "SilentConnect",
    "TransactionTrace",
    "UnfiredFault",
    "UnrecognisedTraffic",
]
