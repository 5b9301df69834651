"""depends_on, in both forms: for whom tasks wait, and in which order services come."""

import pytest

from tests.support.compose import stack, stack_error


def file(**on: str) -> str:
    """Services with these depends_on, and a db that waits for nobody."""
    lines = [f"  {name}: {{image: host, depends_on: {text}}}" for name, text in on.items()]
    return "\n".join(["services:", *lines, "  db: {image: host}"])


def waits(text: str) -> dict[str, str]:
    """By service, in their order."""
    return {
        name.removeprefix("st_"): one.annotations.labels.get("swarmd.depends-on", "")
        for name, one in stack(text).services.items()
    }


def test_services_wait_as_the_file_says_and_come_after_those():
    text = file(
        cron="[web]",
        migrate="{db: {condition: service_healthy}}",
        web="{migrate: {condition: service_completed_successfully}, db: {}}",
    )
    assert {
        "db": "",
        "migrate": "st_db=healthy",
        "web": "st_db=started,st_migrate=completed",
        "cron": "st_web=started",
    } == waits(text)
    assert ["db", "migrate", "web", "cron"] == list(waits(text))


def test_a_later_file_adds_to_both_forms():
    both = stack(
        file(web="[db]"), "services: {web: {depends_on: {db: {condition: service_healthy}}}}"
    )
    assert "st_db=healthy" == both.services["st_web"].annotations.labels["swarmd.depends-on"]


def test_a_dependency_may_restart_its_dependents():
    found = stack(file(web="{db: {condition: service_started, restart: true}}"))
    assert {"st_db": set(), "st_web": {"st_db"}} == found.restarted_with


def test_a_circle_in_the_long_form_is_refused_with_its_way():
    how = "{condition: service_started}"
    text = file(a=f"{{b: {how}}}", b=f"{{c: {how}}}", c=f"{{a: {how}}}")
    assert "services wait for each other: a -> b -> c -> a" in stack_error(text)


def test_a_circle_in_the_short_form_is_told_and_keeps_no_order():
    found = stack(file(a="[b]", b="[a, db]"))
    assert ("depends_on keeps no order here, as it leads back: a -> b -> a",) == found.notices
    assert {"a": "", "db": "", "b": "st_db=started"} == waits(file(a="[b]", b="[a, db]"))


@pytest.mark.parametrize(
    ("how", "told"), [("[x]", 1), ("{x: {}}", 1), ("{x: {required: false}}", 0)]
)
def test_what_is_not_in_the_file_holds_nobody(how: str, told: int):
    found = stack(file(web=how))
    assert told == len(found.notices)
    assert "swarmd.depends-on" not in found.services["st_web"].annotations.labels
