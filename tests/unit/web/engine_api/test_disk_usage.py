"""The disk usage summaries for an engine that is older than its client."""

from workers.web.engine_api.disk_usage import add_summaries


def test_only_missing_summaries_are_computed():
    body = {
        "LayersSize": 130,
        "Images": [
            {"Containers": 2, "Size": 100, "SharedSize": 20},
            {"Containers": 0, "Size": 50, "SharedSize": 20},
        ],
        "Containers": [{"State": "paused", "SizeRw": 3}, {"State": "exited", "SizeRw": 4}],
        "Volumes": [{"UsageData": {"RefCount": 0, "Size": size}} for size in (9, -1)],
        "BuildCache": [{"Size": 1}],
        "BuildCacheUsage": "from the engine",
    }
    add_summaries(body)
    assert [(2, 1, 130, 30), (2, 1, 7, 4), (2, 0, 9, 9)] == [
        tuple(body[name][key] for key in ("TotalCount", "ActiveCount", "TotalSize", "Reclaimable"))
        for name in ("ImageUsage", "ContainerUsage", "VolumeUsage")
    ]
    assert "from the engine" == body["BuildCacheUsage"]
