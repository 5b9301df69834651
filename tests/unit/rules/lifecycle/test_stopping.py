"""Stopping and starting a service's spec."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.rules import labels
from swarmd.rules.jobs import schedules
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import service_warnings
from tests.support.objects import builders

COUNTS = st.integers(0, 100_000)
MODES = st.one_of(
    COUNTS.map(lambda count: {"replicated": {"replicas": count}}),
    COUNTS.map(lambda count: {"replicated_job": {"max_concurrent": count, "total_completions": 3}}),
    st.sampled_from([{"global": {}}, {"global_job": {}}]),
)
PLACEMENTS = st.sampled_from(
    [None, {}, {"constraints": ["node.role==worker"]}, {"max_replicas": 1}]
)
LABELS = st.sampled_from(
    [
        {},
        {labels.CRON: "@daily"},
        {labels.CRON: "@daily", labels.CRON_PAUSED: "yes"},
        {labels.CRON: "@daily", labels.CRON_PAUSED: "false"},
        {labels.CRONJOB: "true", "swarm.cronjob.schedule": "@daily"},
    ]
)


@given(MODES, PLACEMENTS, LABELS)
def test_start_restores_the_exact_spec(mode, placement, service_labels):
    spec = api.ServiceSpec(
        annotations={"name": "web", "labels": service_labels}, task={"placement": placement}, **mode
    )
    stopped = stopping.stopped(spec)
    assert (False, True) == (stopping.is_stopped(spec), stopping.is_stopped(stopped))
    assert not schedules.is_for_swarm_cronjob(api.Service(spec=stopped))
    assert stopped == stopping.stopped(stopped)
    assert spec == stopping.started(stopped) == stopping.started(spec)


def test_scaling_with_another_client_starts_the_service():
    spec = stopping.stopped(builders.service(replicas=3).spec)
    spec.replicated.replicas = 5
    assert not stopping.is_stopped(spec)
    assert 5 == stopping.started(stopping.stopped(spec)).replicated.replicas


@pytest.mark.parametrize("text", ["", "replicas=-1", "replicas=²", f"replicas={'9' * 5000}"])
def test_invalid_label_starts_one_replica(text):
    spec = builders.service(replicas=0, labels={labels.STOPPED: text}).spec
    assert 1 == stopping.started(spec).replicated.replicas


def test_label_causes_no_warning():
    spec = builders.service().spec
    assert list(service_warnings.of_spec(spec)) == list(
        service_warnings.of_spec(stopping.stopped(spec))
    )
