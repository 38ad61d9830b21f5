"""Data that earlier programs stored opens whole. images/check.py has the scenarios."""

import pytest
from cluster import programs
from images.run import FOLDER, check, images

each_image = pytest.mark.parametrize("image", images(), ids=lambda image: image.name.removesuffix(".tar.xz"))


def test_no_image_is_missing():
    assert {"4756812-one-engine.tar.xz", "4756812-five-engines.tar.xz", "e1db693-five-engines.tar.xz"} <= {
        image.name for image in images()
    }


@each_image
def test_an_image_holds_what_it_held_and_takes_more(image):
    check(image, "upgrade", programs())


@each_image
def test_crashes_during_the_first_start_lose_nothing(image):
    check(image, "crashes", programs())


@pytest.mark.parametrize("name", ["4756812-one-engine", "4756812-five-engines"])
def test_a_pool_of_the_release_grows(name: str) -> None:
    check(FOLDER / f"{name}.tar.xz", "resize", programs())


def test_replicas_of_the_release_move_between_engines():
    check(FOLDER / "4756812-five-engines.tar.xz", "moves", programs())


def test_the_comparison_notices_differences_and_damage():
    check(FOLDER / "4756812-one-engine.tar.xz", "canary", programs())
