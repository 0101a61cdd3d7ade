from django.tasks import task


@task
def echo(*arguments, **keywords):
    return [arguments, keywords]


@task(takes_context=True)
async def own_id(context):
    return context.task_result.id


@task
def fail():
    raise LookupError("结果")
