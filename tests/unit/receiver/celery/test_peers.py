"""What a starting worker concludes from the replies of the others."""

from celery import Celery

from receiver.celery.control import peers


def test_only_workers_with_one_of_our_tasks_and_without_our_backend_count():
    app = Celery(set_as_current=False)

    @app.task(name="shop.mail", shared=False)
    def mail():
        pass

    replies = [
        {"with Redis": peers.build_reply(app, has_backend=False)},
        {"with Redis, of another application": {"tasks": ["blog.mail"], "has_backend": False, "later": 1}},
        {"like us": peers.build_reply(app, has_backend=True)},
        {"broken": {"error": "KeyError()"}},
    ]
    assert peers.parse_replies(replies, {"shop.mail"}) == ["with Redis"]
