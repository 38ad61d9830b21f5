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
    "426637dc-one-engine": ["upgrade", "crashes"],
    "426637dc-drives": ["upgrade", "crashes"],
    "426637dc-five-engines": ["upgrade", "crashes"],
    "426637dc-undo-log": ["revert", "resync"],
    "426637dc-level-1": ["upgrade"],
    "426637dc-level-2": ["upgrade", "crashes"],
}
# At least one for each release. All others are slow.
QUICK = [(image, "upgrade") for image in ("4756812-one-engine", "b1f01b69-one-engine", "4ba62c9a-drives", "426637dc-drives")]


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
