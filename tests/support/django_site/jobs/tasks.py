from orbit.sdk import WorkerRunner
from receiver.django import app
from tests.support.django_site.shop.models import Thing


@app.task("jobs.count")
def count() -> int:
    return Thing.objects.filter(flag=False).count()


@app.task("jobs.acount")
async def acount() -> int:
    return await Thing.objects.filter(flag=False).acount()


@app.task("jobs.broken")
def broken() -> None:
    raise ValueError("the text of the error")


@count.on_success
@acount.on_success
def counted(tx, event, number):
    Thing.objects.create(name=event.key, count=number, flag=True)
    if event.key == "first":
        acount.submit(key="second")


@broken.on_failure
def failed(tx, event):
    Thing.objects.create(name=event.state, flag=True)


runner = WorkerRunner()
runner.handler("jobs.count")(lambda _: count())
runner.handler("jobs.acount")(lambda _: acount())
