"""Plugins of SQLAlchemy for history, files and caches, and listeners on the Session class. Each has a model."""

from functools import partial

from depot.fields.sqlalchemy import UploadedFileField
from depot.manager import DepotManager
from dogpile.cache import make_region
from libcloud.storage.drivers.local import LocalStorageDriver
from sqlalchemy import String, event, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from sqlalchemy_continuum import make_versioned, version_class
from sqlalchemy_file import FileField
from sqlalchemy_file.storage import StorageManager

from tests.support.plugins.plugin import content, files_of, journal
from tests.support.plugins.sqlalchemy_site import SQLAlchemyPlugin

make_versioned(user_cls=None)
_folders = {}


def keep_files_in(folder):
    _folders.update(depot=folder / "depot", sqlalchemy_file=folder / "receipts")
    DepotManager.configure("default", {"depot.storage_path": str(_folders["depot"])})
    StorageManager.add_storage("default", LocalStorageDriver(str(folder)).create_container("receipts"))


class Base(DeclarativeBase):
    pass


class Order:
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    state: Mapped[str] = mapped_column(String(20))


class HeardOrder(Order, Base):
    __tablename__ = "heard_orders"


class Remark(Base):
    __tablename__ = "remarks"
    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int] = mapped_column(index=True)


class Listeners(SQLAlchemyPlugin, name="listeners"):
    model = HeardOrder

    def changed(self, session, order):
        session.info.setdefault("heard", []).append(order.id)

    def kept(self, session, key):
        return {"written by before_commit": len(session.scalars(select(Remark).filter_by(order_id=key)).all())}


def _record(record, callback, session):
    for key in session.info.get("heard", ()):
        record(HeardOrder.__tablename__, key, callback)


event.listen(Session, "after_commit", partial(_record, journal.announce, "after_commit"))
event.listen(Session, "after_rollback", partial(_record, journal.note, "after_rollback"))


@event.listens_for(Session, "before_commit")
def _before_commit(session):
    _record(journal.note, "before_commit", session)
    session.add_all(Remark(order_id=key) for key in session.info.get("heard", ()))


@event.listens_for(Session, "after_transaction_end")
def _after_transaction_end(session, transaction):
    if transaction.parent is None:
        _record(journal.note, "after_transaction_end", session)


class VersionedOrder(Order, Base):
    __tablename__ = "versioned_orders"
    __versioned__ = {}  # noqa: RUF012 - continuum's way to name a model


class Continuum(SQLAlchemyPlugin, name="continuum"):
    model = VersionedOrder

    def kept(self, session, key):
        version = version_class(self.model)
        versions = session.scalars(select(version).filter_by(id=key).order_by(version.transaction_id))
        return [(one.operation_type, one.state, one.end_transaction_id is None) for one in versions]


class Files(SQLAlchemyPlugin):
    folder: str

    def changed(self, _, order):
        order.receipt = content(order.id, order.state)

    def kept(self, session, key):
        folder, receipt = _folders[self.folder], session.get_one(self.model, key).receipt
        return {"files": files_of(folder, key), "has its file": (folder / receipt["file_id"]).exists()}


class FileOrder(Order, Base):
    __tablename__ = "file_orders"
    receipt = mapped_column(FileField)


class SQLAlchemyFile(Files, name="sqlalchemy_file"):
    model, folder = FileOrder, "sqlalchemy_file"


class DepotOrder(Order, Base):
    __tablename__ = "depot_orders"
    receipt = mapped_column(UploadedFileField)


class Depot(Files, name="depot"):
    model, folder = DepotOrder, "depot"


class CachedOrder(Order, Base):
    __tablename__ = "cached_orders"


_region = make_region().configure("dogpile.cache.memory")


class Dogpile(SQLAlchemyPlugin, name="dogpile"):
    """Pages read through the cache, and a commit removes what its session has changed."""

    model = CachedOrder

    def changed(self, session, order):
        session.info.setdefault("stale", []).append(order.id)

    def page(self, session, key):
        return _region.get_or_create(key, partial(self.read, session, key))

    def kept(self, _, key):
        return _region.get(key)


@event.listens_for(Session, "after_commit")
def _invalidate(session):
    _region.delete_multi(session.info.pop("stale", []))
