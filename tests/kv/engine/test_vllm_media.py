"""No engine answers about the image of another request."""

import pytest
from engines import tokens
from forked import asking

NUMBERED = {"enable_prefix_caching": False, "mm_processor_cache_gb": 0}
TRUSTING = {"extra": {"orbitkv.share_multimodal": True}}


@pytest.mark.parametrize("options", [TRUSTING, {"adapter": "tier"}], ids=["connector", "tier"])
def test_only_the_text_before_a_numbered_image_is_shared(call, in_turn, options):
    engines = (asking(*[{"prompt": tokens(1, 140), "image": angle}] * 2) for angle in (0, 90))
    first, other = in_turn("images", *engines, image_at=40, **NUMBERED, **options)
    assert [hit for hit, _ in first + other] == [0, 32, 32, 32]
    assert first[0][1] != other[0][1]
    assert call.log.count("numbers instead of hashing") == 2  # once in each engine
