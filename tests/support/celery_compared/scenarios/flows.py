"""The shapes of a canvas that a result backend must follow if it counts the members of chords itself."""

from contextvars import copy_context

from celery import chain, chord, current_app, group
from celery.app.task import Context
from celery.result import result_from_tuple

from tests.support.celery_compared import flow_tasks, tasks
from tests.support.celery_compared.broker import OUR_BACKEND
from tests.support.celery_compared.catalogue import scenario, scenario_with_rough
from tests.support.celery_compared.flow_tasks import becomes, extends, reports, reports_inline, unstored
from tests.support.celery_compared.notes import PATIENCE_S, note, noted
from tests.support.celery_compared.observe import outcome, ran, ready
from tests.support.celery_compared.tasks import add, double, echo, fail, times, total
from tests.support.processes.waiting import wait_until


def pair(first=1):
    return [echo.s(first), echo.s(first + 1)]


def multiples():
    """Two tasks for the value of the step before them."""
    return [times.s(10), times.s(100)]


def heard(word, count=1):
    """Wait for the tasks and errbacks that report this word, and return their arguments."""
    found = noted(word, count)
    for one in found:
        if "task_id" in one:
            ready(current_app.AsyncResult(one["task_id"]))
    return sorted((one["args"] for one in found), key=str)


def facts(word, *names):
    heard(word)
    return {name: noted(word)[0][name] for name in names}


def family(word):
    return facts(word, "parent", "root")


def got(canvas):
    return {"got": outcome(canvas.delay())}


def failure_of(result):
    """Unlike `get`, this does not raise the exception of an earlier step."""
    return type(ready(result).result).__name__


# Nesting


@scenario
def flow_chords_in_a_header():
    return got(chord([chord(pair(1), total.s()), echo.s(5), chord(pair(3), total.s())], echo.s()))


@scenario
def flow_chord_as_the_only_member():
    return got(chord([chord(pair(), total.s())], echo.s()))


@scenario
def flow_group_in_a_header():
    return got(chord([echo.s(0), group(pair())], echo.s()))


@scenario
def flow_member_that_ends_with_a_group():
    return got(chord([echo.s(0), echo.s(1) | group(multiples()), echo.s(2)], echo.s()))


@scenario
def flow_member_with_a_chord_in_its_middle():
    return got(chord([echo.s(1) | group(multiples()) | total.s() | double.s(), echo.s(2)], echo.s()))


@scenario
def flow_member_with_a_group_as_its_callback():
    return got(chord([chord(pair(), group(total.s(), tasks.describe.s())), echo.s(5)], echo.s()))


@scenario
def flow_chords_in_a_group():
    return got(group(chord(pair(1), total.s()), chord(pair(3), total.s())))


@scenario
def flow_chords_in_a_chain():
    return got(chain(chord(pair(), total.s()), chord(multiples(), total.s()), double.s()))


@scenario
def flow_group_after_a_group():
    return got(chain(group(pair()), group(total.s(), tasks.describe.s()), echo.s()))


@scenario
def flow_group_as_a_callback():
    return got(chord(pair(), group(total.s(), tasks.describe.s())))


@scenario
def flow_chain_as_a_callback():
    return got(chord(pair(), total.s() | double.s()))


@scenario
def flow_chord_as_a_callback():
    return got(chord(pair(), chord([total.s(), tasks.describe.s()], echo.s())))


@scenario
def flow_chord_from_a_task():
    outcome(flow_tasks.sends_a_chord.delay("chord from a task"))
    return {"heard": heard("chord from a task")} | family("chord from a task")


# Headers


@scenario
def flow_header_of_one():
    return got(chord([echo.s(1)], echo.s()))


@scenario
def flow_empty_header_as_a_step():
    return got(chain(echo.s(1), chord([], tasks.describe.s())))


@scenario
def flow_empty_group_in_a_header():
    return got(chord([echo.s(1), group(), echo.s(2)], echo.s()))


@scenario
def flow_generator_as_a_header():
    return got(chord(group(echo.s(n) | double.s() for n in range(4)), echo.s()))


@scenario
def flow_generator_of_members_that_end_with_groups():
    return got(chord(group(echo.s(1) | group(multiples()) for _ in range(2)), echo.s()))


@scenario
def flow_members_end_in_reverse():
    return got(chord([echo.s(1).set(countdown=2), echo.s(2)], echo.s()))


@scenario
def flow_member_with_a_retry():
    return got(chord([tasks.retries.s(1), echo.s(2)], echo.s()))


@scenario
def flow_members_ignore_their_results():
    return got(chord([unstored.s(1), echo.s(2).set(ignore_result=True)], echo.s()))


@scenario
def flow_member_forgets_its_result():
    return got(chord([flow_tasks.forgets_itself.s(1), echo.s(2)], echo.s()))


@scenario
def flow_member_forgotten_by_the_sender():
    result = chord([echo.s(1), tasks.held.s(2)], echo.s()).delay()
    first, second = result.parent.results
    ran(ready(first)).forget()
    note("may end", task_id=second.id)
    return {"got": ready(result).result}


@scenario
def flow_id_of_a_member_used_again():
    result = chord([echo.s(1), tasks.held.s(2)], echo.s()).delay()
    first, second = result.parent.results
    ran(ready(first)).forget()
    ran(ready(double.apply_async((50,), task_id=first.id)), times=2)
    note("may end", task_id=second.id)
    return {"got": ready(result).result}


@scenario
def flow_member_completed_by_the_sender():
    result = chord([echo.s(1), flow_tasks.suspends.s()], echo.s()).delay()
    first, member = result.parent.results
    ran(ready(first))
    request = Context(noted("suspended", task_id=ran(member).id)[0]["request"])
    current_app.backend.mark_as_done(member.id, 2, request)
    return {"got": ready(result).result}


@scenario
def flow_links_in_a_replacement():
    members = [echo.s(number).set(link=reports.s(word="booked")) for number in range(5)]
    return got(becomes.s(other=group(members))) | {"heard": heard("booked", 5)}


@scenario
def flow_frozen_chord_sent_twice():
    canvas = chord([add.s(1, 1), add.s(2, 2)], reports.s(word="frozen"))
    canvas.freeze()
    canvas.delay()
    heard("frozen")
    canvas.delay()
    found = heard("frozen", 2)
    noted("task_postrun", 2, task_id=noted("frozen")[0]["task_id"])
    return {"heard": found}


@scenario
def flow_add_to_chord():
    """An added member shares the place of the one that has added it, in any order. So their values are equal."""
    members = [extends.s(1, by=echo.s(1)), extends.s(2, by=extends.s(2, by=echo.s(2)), lazy=True), echo.s(3)]
    return got(chord(members, echo.s()))


@scenario
def flow_add_a_chain_to_a_chord():
    return got(chord([extends.s(2, by=echo.s(1) | double.s())], total.s()))


@scenario
def flow_add_a_failing_member():
    return {"got": failure_of(chord([extends.s(1, by=fail.s())], total.s()).delay())}


# Replacing


@scenario
def flow_member_replaced_by_a_task():
    return got(chord([becomes.s(other=echo.s(1)), echo.s(2)], echo.s()))


@scenario
def flow_member_replaced_by_a_chain():
    return got(chord([becomes.s(other=echo.s(1) | double.s()), echo.s(3)], echo.s()))


@scenario
def flow_member_replaced_by_a_group():
    return got(chord([becomes.s(other=group(pair())), echo.s(3)], echo.s()))


@scenario
def flow_member_replaced_by_a_chord():
    return got(chord([becomes.s(other=chord(pair(), total.s())), echo.s(4)], echo.s()))


@scenario
def flow_member_replaced_by_a_failing_task():
    return {"got": failure_of(chord([becomes.s(other=fail.s()), echo.s(2)], echo.s()).delay())}


@scenario
def flow_callback_replaced_by_a_group():
    return got(chord(pair(), becomes.s(other=group(pair(3)))))


@scenario
def flow_step_replaced_by_a_group():
    return got(becomes.s(other=group(pair())) | total.s())


@scenario
def flow_replaced_by_an_empty_group():
    return got(becomes.s(other=group()))


@scenario
def flow_replaced_by_a_failing_group():
    result = becomes.s(other=group(echo.s(1), fail.s())).on_error(reports.s(word="replacement failed")).delay()
    return {"got": failure_of(result), "heard": len(heard("replacement failed")) > 0}


# Links


def squares():
    return times.chunks([(n, n) for n in range(3)], 2)


@scenario
def flow_chunks_as_a_step():
    """A task of Celery sends the parts, and returns their group."""
    return {"got": outcome(result_from_tuple(outcome((echo.s(1) | squares()).delay())))}


@scenario
def flow_chunks_as_a_header():
    return got(chord(squares().group(), echo.s()))


@scenario
def flow_chunks_as_a_link():
    result = echo.apply_async([1], link=squares())
    return {"got": outcome(result_from_tuple(outcome(ready(result).children[0])))}


@scenario
def flow_chord_as_a_link():
    echo.apply_async([1], link=chord(multiples(), reports.s(word="linked chord")))
    return {"heard": heard("linked chord")}


@scenario
def flow_chain_with_a_chord_as_a_link():
    echo.apply_async([1], link=double.s() | group(multiples()) | reports.s(word="linked chain"))
    return {"heard": heard("linked chain")}


@scenario
def flow_several_links():
    first, second, third, fourth = (reports.s(number, word="links") for number in range(4))
    result = echo.apply_async([7], link=[first, second, group(third, fourth)])
    found = {"heard": heard("links", 4), "in a group": [one["in a group"] for one in noted("links")]}
    return found | {"children": [len(getattr(one, "results", [one])) for one in ready(result).children]}


@scenario
def flow_one_link_twice():
    link = reports.s(word="one link twice")
    echo.apply_async([7], link=[link, link])
    return {"heard": heard("one link twice", 2)}


@scenario
def flow_links_of_a_member_and_a_callback():
    member = echo.s(1).set(link=reports.s("member", word="links in a chord"))
    callback = total.s().set(link=reports.s("callback", word="links in a chord"))
    return got(chord([member, echo.s(2)], callback)) | {"heard": heard("links in a chord", 2)}


# Failures


def with_errbacks(canvas, word):
    canvas.link_error(reports_inline.s(word=f"{word} inline"))
    canvas.link_error(reports.s(word=word))
    return canvas


def errbacks(word, count=1):
    return {"inline": heard(f"{word} inline", count), "as a task": heard(word, count)}


def failing_chord(callback, word):
    return with_errbacks(chord([echo.s(1), fail.s()], callback), word).delay()


@scenario
def flow_failure_before_a_task():
    result = failing_chord(total.s(), "before a task")
    return {"got": failure_of(result), "text": str(result.result)} | errbacks("before a task") | family("before a task")


@scenario
def flow_failure_before_a_chain():
    return {"got": failure_of(failing_chord(total.s() | double.s(), "before a chain"))} | errbacks("before a chain")


@scenario
def flow_failure_before_a_group():
    result = failing_chord(group(total.s(), echo.s()), "before a group")
    return {"got": [failure_of(one) for one in result.results]} | errbacks("before a group", 2)


@scenario
def flow_failure_before_a_chord():
    """Celery calls the errbacks, but leaves the last callback PENDING."""
    callback = chord([total.s(), echo.s()], echo.s())
    callback.set(link_error=[reports.s(word="before a chord")])
    result = chord([echo.s(1), fail.s()], callback).delay()
    return {"heard": heard("before a chord"), "state": result.state}


@scenario
def flow_failure_in_a_chord_within_a_chain():
    canvas = chain(echo.s(1), group(double.s(), fail.s()), total.s(), double.s())
    return {"got": failure_of(with_errbacks(canvas, "within a chain").delay()), "heard": heard("within a chain")[0]}


@scenario
def flow_failure_before_the_chord_of_a_chain():
    return {"got": failure_of(chain(fail.s(), group(multiples()), total.s()).delay())}


@scenario
def flow_failure_in_an_inner_chord():
    inner = with_errbacks(chord([echo.s(1), fail.s()], total.s()), "inner")
    result = chord([inner, echo.s(2)], echo.s()).delay()
    ready(result.parent.results[1])
    return errbacks("inner") | {"outer": (ready(result) if OUR_BACKEND else result).state}


@scenario
def flow_failure_at_the_first_step_of_a_member():
    canvas = chord([fail.s() | double.s() | double.s(), echo.s(1)], total.s())
    return {"got": failure_of(with_errbacks(canvas, "first step").delay())} | errbacks("first step")


@scenario
def flow_failure_before_the_chord_of_a_member():
    return {"got": failure_of(chord([fail.s() | group(multiples()) | total.s(), echo.s(1)], echo.s()).delay())}


@scenario
def flow_failure_in_the_group_of_a_member():
    return {"got": failure_of(chord([echo.s(1) | group(double.s(), fail.s()), echo.s(2)], echo.s()).delay())}


@scenario
def flow_failure_of_two_members():
    canvas = chord([fail.s(1), echo.s(1), fail.s(2)], total.s())
    return {"got": failure_of(with_errbacks(canvas, "two members").delay())} | errbacks("two members")


@scenario
def flow_failure_of_a_member_that_ignores_its_result():
    return {"got": failure_of(chord([tasks.quiet.s(True), echo.s(1)], echo.s()).delay())}


@scenario
def flow_failure_of_the_callback():
    return {"got": failure_of(with_errbacks(chord(pair(), fail.s()), "callback").delay())} | errbacks("callback")


@scenario
def flow_failure_with_errbacks_on_a_member():
    member = with_errbacks(fail.s(), "member")
    return {"got": failure_of(chord([member, echo.s(1)], total.s()).delay())} | errbacks("member")


@scenario
def flow_failure_with_a_chord_as_its_errback():
    fail.apply_async(link_error=chord([echo.si(1), echo.si(2)], reports.s(word="chord as an errback")))
    return {"heard": heard("chord as an errback")}


@scenario
def flow_failure_of_a_value_that_cannot_be_serialized():
    return {"got": failure_of(chord([tasks.unserializable.s(), echo.s(1)], echo.s()).delay())}


@scenario
def flow_failure_of_a_callback_with_wrong_arguments():
    return {"got": failure_of(chord(pair(), add.s()).delay())}


@scenario
def flow_failure_of_a_step_with_wrong_arguments():
    first = (echo.s(1) | add.s()).delay().parent
    return {"got": failure_of(first)}


@scenario_with_rough
def flow_failure_of_a_crashed_member():
    canvas = chord([tasks.crashes.s("member"), echo.s(1)], echo.s())
    return {"got": failure_of(with_errbacks(canvas, "crashed").apply_async(queue="rough"))} | errbacks("crashed")


@scenario
def flow_expired_member_with_errbacks():
    canvas = chord([echo.s(1), echo.s(2).set(countdown=2, expires=1)], total.s())
    return {"got": failure_of(with_errbacks(canvas, "expired").delay())} | errbacks("expired")


# What the tasks know of each other


@scenario
def flow_family_of_a_callback():
    result = (double.s(1) | group(echo.s(), echo.s().set(argsrepr="(again)")) | reports.s(word="family")).delay()
    return family("family") | {"got": outcome(result)}


@scenario
def flow_family_of_a_first_chord():
    chord(pair(), reports.s(word="first chord")).delay()
    return family("first chord")


@scenario
def flow_children_of_members():
    result = chord(pair(), total.s()).delay()
    outcome(result)
    members = [current_app.AsyncResult(ran(one).id) for one in result.parent.results]
    return {"children": [child.id for one in members for child in one.children]}


@scenario
def flow_collect():
    first = (echo.s(1) | double.s() | group(multiples())).delay().parent.parent
    return {"values": [value for _, value in ready(first).collect(timeout=PATIENCE_S)]}


@scenario
def flow_stamps_of_a_callback():
    callback = tasks.request.s(fields=["stamps", "stamped_headers"])
    callback.stamp(batch="b-8")
    canvas = chord(pair(), callback)
    canvas.stamp(only="of the header")
    return outcome(canvas.delay())


@scenario
def flow_callback_inherits_a_priority():
    flow_tasks.sends_a_chord.apply_async(["inherits"], priority=3)
    return facts("inherits", "priority")


@scenario
def flow_steps_inherit_a_priority():
    (echo.s(1).set(priority=3, link=reports.s(word="link inherits")) | reports.s(word="step inherits")).delay()
    return {"link": facts("link inherits", "priority"), "step": facts("step inherits", "priority")}


def for_a_customer(canvas):
    context = copy_context()
    context.run(flow_tasks.CUSTOMER.set, "acme")
    context.run(canvas.delay)


@scenario
def flow_callback_gets_what_signals_pass_on():
    for_a_customer(chord(pair(), reports.s(word="passed on")))
    return facts("passed on", "customer")


@scenario
def flow_errbacks_get_what_signals_pass_on():
    for_a_customer(with_errbacks(chord([echo.s(1), fail.s()], total.s()), "passed on failure"))
    return {"inline": facts("passed on failure inline", "customer"), "task": facts("passed on failure", "customer")}


@scenario
def flow_options_of_a_callback():
    callback = tasks.where.s().set(queue="images", priority=3, countdown=1)
    return got(chord(pair(), callback))


@scenario
def flow_saved_group():
    restored = current_app.GroupResult.restore(outcome(flow_tasks.sends_a_saved_group.delay()))
    values = outcome(ready(restored))
    restored.delete()
    return {"got": values, "deleted": current_app.GroupResult.restore(restored.id) is None}


def looks(result, count):
    return {one["hook"]: one["state"] for one in noted("looked", count, about=result.id)}


@scenario
def flow_hooks_find_a_success():
    return looks(flow_tasks.curious.delay(False), 6)


@scenario
def flow_hooks_find_a_failure():
    return looks(flow_tasks.curious.delay(True), 6)


@scenario
def flow_hook_changes_the_state():
    result = flow_tasks.corrects_its_state.delay()
    wait_until(lambda: current_app.backend.get_task_meta(result.id, cache=False)["status"] == "GIVEN_UP", "the state")
    return {"info": current_app.AsyncResult(result.id).info}


@scenario
def flow_errback_finds_the_failure():
    fail.apply_async(link_error=flow_tasks.reads_its_parent.si(word="errback finds"))
    return {"heard": heard("errback finds")}
