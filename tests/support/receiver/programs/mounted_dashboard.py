"""The dashboard of `failing_jobs` in FastAPI and in Flask. Each logs in whoever opens /login."""

import logging
import os
import sys

import flask
from a2wsgi import ASGIMiddleware
from fastapi import FastAPI, Request
from starlette.middleware.sessions import SessionMiddleware
from starlette.responses import RedirectResponse
from werkzeug.middleware.dispatcher import DispatcherMiddleware

from receiver.dashboard import asgi_app
from tests.support.receiver.celery_apps.failing_jobs import celery

sys.modules["django"] = None
celery.conf.receiver_database_url = os.environ["SITE_DATABASE"]
logging.basicConfig(filename=os.environ["SITE_LOG"], level=logging.INFO)


def permission_in(session):
    if "user" not in session:
        return RedirectResponse("/login", 303)
    return session["user"], "change" if session["user"] == "alice" else "view"


def fastapi_app():
    app = FastAPI()
    app.add_middleware(SessionMiddleware, secret_key="only for tests")
    app.mount(os.environ["MOUNT"], asgi_app(celery, authorize=lambda request: permission_in(request.session)))

    @app.get("/login")
    def login(request: Request, user: str):
        request.session["user"] = user

    return app


def flask_app():
    app = flask.Flask(__name__)
    app.secret_key = "only for tests"

    def authorize(request):
        with app.request_context(request.scope["wsgi_environ"]):
            return permission_in(flask.session)

    dashboard = ASGIMiddleware(asgi_app(celery, authorize=authorize))
    app.wsgi_app = DispatcherMiddleware(app.wsgi_app, {os.environ["MOUNT"]: dashboard})

    @app.get("/login")
    def login():
        flask.session["user"] = flask.request.args["user"]
        return ""

    return app
