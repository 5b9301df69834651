"""Service mode and update status predicates."""

from swarmd import api
from swarmd.api import services
from tests.support.objects import builders

State = api.UpdateStatus.UpdateState


def test_deleted_service_has_no_mode():
    assert "" == services.mode(None)
    assert not services.is_replicated(None)
    assert not services.is_global(None)
    assert not services.is_job(None)


def test_mode_predicates():
    job = api.Service(spec={"replicated_job": {}})
    global_job = api.Service(spec={"global_job": {}})
    assert services.is_replicated(builders.service(replicas=0))
    assert services.is_global(builders.service(replicas=None))
    assert services.is_replicated_job(job)
    assert services.is_job(job)
    assert not services.is_per_node(job)
    assert services.is_global_job(global_job)
    assert services.is_per_node(global_job)


def test_paused_update_is_not_in_progress():
    paused = builders.service(update_status={"state": State.PAUSED})
    rolling_back = builders.service(update_status={"state": State.ROLLBACK_STARTED})
    assert services.update_paused(paused)
    assert not services.update_in_progress(paused)
    assert services.update_in_progress(rolling_back)
    assert services.rolling_back(rolling_back)
    assert not services.update_in_progress(builders.service())


def test_predicates_do_not_modify_the_service():
    service = builders.service()
    before = service.SerializeToString()
    assert 0 == services.job_iteration(service)
    assert not services.update_paused(service)
    assert before == service.SerializeToString()
