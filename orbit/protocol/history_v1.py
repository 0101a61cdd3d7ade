"""An import path of release a225e8d, kept for its programs. New programs import from `orbit.sdk`."""

from orbit.protocol.http.history import AttemptPage, AttemptRecord, AuditEntry, AuditPage, EventPage, EvidenceRecord

__all__ = ["AttemptPage", "AttemptRecord", "AuditEntry", "AuditPage", "EventPage", "EvidenceRecord"]
