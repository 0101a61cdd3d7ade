"""The shop with Flask-SQLAlchemy."""

from flask import Flask, abort
from flask_sqlalchemy import SQLAlchemy

from receiver.celery import joining
from tests.support.web_orders.tasks import URL
from tests.support.web_orders.views import place

db = SQLAlchemy()


class App(Flask):
    @joining(db.session)
    def dispatch_request(self, *args):
        response = super().dispatch_request(*args)
        db.session.commit()
        return response


app = App(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = URL
db.init_app(app)


@app.post("/plain/<int:order_id>/<fate>")
def order(order_id, fate):
    place(db.session, order_id, fate)
    if fate == "refused":
        abort(409)
    if fate == "cancelled":  # nothing can cancel a thread
        db.session.rollback()
        return {}, 409
    return {}
