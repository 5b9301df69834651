"""Schedule labels of swarmd and swarm-cronjob."""

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.jobs import schedules
from swarmd.rules.jobs.schedules import Missed, Overlap

NOW = 1_777_636_800.0  # 1 May 2026, 12:00 UTC


def job(**settings):
    """Build a job with schedule labels. For example, `keep` sets swarmd.cron.keep."""
    names = {"cron": "swarmd.cron"}
    labels = {
        names.get(name, f"swarmd.cron.{name.replace('_', '-')}"): value
        for name, value in settings.items()
    }
    return api.ServiceSpec(annotations={"name": "backup", "labels": labels}, replicated_job={})


def for_swarm_cronjob(**settings):
    labels = {f"swarm.cronjob.{name.replace('_', '-')}": value for name, value in settings.items()}
    return api.ServiceSpec(annotations={"name": "date", "labels": labels}, replicated={})


def test_service_without_labels_has_no_schedule():
    assert schedules.read(api.ServiceSpec(replicated_job={})) is None
    schedules.check(api.ServiceSpec(replicated={}), NOW)


def test_schedule_defaults():
    schedule = schedules.read(job(cron="30 3 * * *"))
    assert NOW + 15.5 * 3600 == schedule.next_after(NOW)
    assert (Overlap.SKIP, Missed.RUN) == (schedule.overlap, schedule.missed)
    assert (None, None, False, "") == (
        schedule.keep,
        schedule.timeout_seconds,
        schedule.paused,
        schedule.on_failure,
    )


def test_every_label_is_read():
    schedule = schedules.read(
        job(
            cron="30 3 * * *",
            timezone="Asia/Tokyo",
            overlap="queue",
            missed="skip",
            keep="3",
            timeout="2h",
            paused="true",
            on_failure="mail -s failed ops",
        )
    )
    assert NOW + 6.5 * 3600 == schedule.next_after(NOW)
    assert (Overlap.QUEUE, Missed.SKIP) == (schedule.overlap, schedule.missed)
    assert (3, 7200, True, "mail -s failed ops") == (
        schedule.keep,
        schedule.timeout_seconds,
        schedule.paused,
        schedule.on_failure,
    )


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"cron": "0 3 30 2 *"}, 'swarmd.cron "0 3 30 2 [*]": bad day-of-month'),
        ({"cron": "0 0 */20 * 1L"}, "no date matches this schedule"),
        (
            {"cron": "@daily", "timezone": "Berlin"},
            'swarmd.cron.timezone "Berlin": unknown time zone',
        ),
        (
            {"cron": "@daily", "overlap": "allow"},
            'overlap "allow": must be one of skip, queue, replace',
        ),
        ({"cron": "@daily", "missed": "all"}, 'missed "all": must be one of run, skip'),
        ({"cron": "@daily", "keep": "-1"}, 'keep "-1": must be an integer from 0 to 1000'),
        ({"cron": "@daily", "timeout": "2 hours"}, 'timeout "2 hours": not a duration'),
        ({"cron": "@daily", "timeout": "0s"}, 'timeout "0s": must be greater than 0'),
        ({"cron": "@daily", "paused": "maybe"}, 'paused "maybe": must be true or false'),
        ({"cron": "@daily", "zone": "UTC"}, "did you mean swarmd.cron.timezone"),
        ({"keep": "3"}, "keep .* requires swarmd.cron"),
    ],
)
def test_invalid_label_is_rejected_by_name(settings, reason):
    with pytest.raises(InvalidArgumentError, match=reason):
        schedules.check(job(**settings), NOW)


def test_only_jobs_can_have_a_schedule():
    web = job(cron="@daily")
    web.replicated.replicas = 1
    with pytest.raises(InvalidArgumentError, match="use mode replicated-job or global-job"):
        schedules.check(web, NOW)


def test_swarm_cronjob_labels_are_read():
    spec = for_swarm_cronjob(
        enable="true", schedule="CRON_TZ=Asia/Tokyo 0 0 6 * * *", skip_running="true", replicas="4"
    )
    schedule = schedules.read(spec)
    assert NOW + 9 * 3600 == schedule.next_after(NOW)
    assert (Overlap.SKIP, Missed.SKIP, 4) == (schedule.overlap, schedule.missed, schedule.replicas)


def test_swarm_cronjob_replaces_active_runs_by_default():
    assert (
        Overlap.REPLACE == schedules.read(for_swarm_cronjob(enable="T", schedule="@daily")).overlap
    )


def test_disabled_swarm_cronjob_has_no_schedule():
    assert schedules.read(for_swarm_cronjob(enable="false", schedule="@daily")) is None
    assert schedules.read(for_swarm_cronjob(schedule="@daily")) is None


def test_swarm_cronjob_requires_a_schedule():
    with pytest.raises(InvalidArgumentError, match='schedule "": expected five or six fields'):
        schedules.read(for_swarm_cronjob(enable="true"))
