"""A Docker client's update drops no protection by omitting it."""

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.settings import spec_defaults
from workers.web.engine_api import protections

KEPT = spec_defaults.new_kept(
    spec_defaults.Source.DEPLOY, {"user": "anna", "schedule_timezone": "Asia/Tokyo"}
)
BOUND = {labels.LISTEN: "80/tcp=127.0.0.1,81/tcp=127.0.0.1"}
CRON = {labels.CRON: "@daily"}


def spec(own=None, user="", ports=(80, 81), networks=("default",)):
    return api.ServiceSpec(
        annotations={"name": "web", "labels": {labels.STACK: "shop"} | (own or {})},
        task={
            "container": {"image": "host", "user": user},
            "networks": [{"target": name} for name in networks],
        },
        endpoint={"ports": [{"published_port": port} for port in ports]},
        replicated={"replicas": 1},
    )


def stored(kept, *args, **fields):
    result = spec(*args, **fields)
    spec_defaults.apply_kept(result, kept)
    return result


@pytest.mark.parametrize("kept", [KEPT, None])
@pytest.mark.parametrize(
    ("old", "new", "label"),
    [
        ({"swarmd.sandbox": "true"}, {}, "swarmd.sandbox"),
        ({"swarmd.pin": "true"}, {}, "swarmd.pin"),
        ({"swarmd.isolate": "false"}, {}, "swarmd.isolate"),
        (CRON, {}, "swarmd.cron"),
        (CRON | {labels.CRON_TIMEZONE: "Europe/Rome"}, CRON, "swarmd.cron.timezone"),
        (BOUND, {}, "swarmd.listen"),
        (BOUND, {labels.LISTEN: "80/tcp=127.0.0.1"}, "swarmd.listen"),
    ],
)
def test_omitted_option_is_refused(kept, old, new, label):
    with pytest.raises(InvalidArgumentError, match=f"would remove {label}[ ,]"):
        protections.preserve(spec(new), stored(kept, old))


@pytest.mark.parametrize("kept", [KEPT, None])
def test_omitted_user_is_refused(kept):
    with pytest.raises(InvalidArgumentError, match="stop running web as www-data"):
        protections.preserve(spec(), stored(kept, user="www-data"))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (stored(KEPT, CRON), spec(CRON)),
        (stored(KEPT), spec(networks=())),
        (stored(KEPT, {"swarmd.sandbox": "true"}), spec({"swarmd.sandbox": ""})),
        (stored(KEPT, user="www-data"), spec(user="root")),
        (stored(None, BOUND), spec(ports=())),
        (stored(None, BOUND), spec({labels.LISTEN: ""})),
        (stored(None, {"swarmd.nice": "5"}), spec()),
    ],
    ids=["kept", "no longer applies", "empty", "other user", "no ports", "opened", "harmless"],
)
def test_other_updates_pass_unchanged(old, new):
    before = str(new)
    protections.preserve(new, old)
    assert str(new) == before
