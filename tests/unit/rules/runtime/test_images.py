"""Detection of the `host` image."""

import pytest

from swarmd.api import images


@pytest.mark.parametrize("image", ["host", "host:latest", "docker.io/library/host:latest"])
def test_normalized_host_image_is_recognized(image: str):
    assert images.is_host(image)


@pytest.mark.parametrize("image", ["", "busybox", "host:1", "me/host", "hosts:latest"])
def test_other_images_are_containers(image: str):
    assert not images.is_host(image)
