"""Data that earlier programs stored opens whole. images/check.py has the scenarios."""

import pytest
from cluster import programs
from images.run import FOLDER, check, images

SCENARIOS = {
    "4756812-one-engine": ["upgrade", "crashes", "resize", "canary"],
    "4756812-five-engines": ["upgrade", "crashes", "resize", "moves"],
    "e1db693-five-engines": ["upgrade", "crashes"],
    "b1f01b69-one-engine": ["upgrade", "crashes"],
    "b1f01b69-drives": ["upgrade", "crashes"],
    "b1f01b69-five-engines": ["upgrade", "crashes"],
    "4ba62c9a-one-engine": ["upgrade", "crashes"],
    "4ba62c9a-drives": ["upgrade", "crashes", "tenants-canary"],
    "4ba62c9a-five-engines": ["upgrade", "crashes"],
    "4ba62c9a-undo-log": ["revert", "resync"],
}
# At least one for each release. All others are slow.
QUICK = [("4756812-one-engine", "upgrade"), ("b1f01b69-one-engine", "upgrade"), ("4ba62c9a-drives", "upgrade")]


def test_each_image_is_there_and_has_scenarios():
    assert {image.name.removesuffix(".tar.xz") for image in images()} == set(SCENARIOS)


@pytest.mark.parametrize(
    ("image", "scenario"),
    [
        pytest.param(image, scenario, marks=() if (image, scenario) in QUICK else pytest.mark.slow)
        for image, scenarios in SCENARIOS.items()
        for scenario in scenarios
    ],
)
def test_an_image_holds_what_it_held_and_takes_more(image, scenario):
    check(FOLDER / f"{image}.tar.xz", scenario, programs())
