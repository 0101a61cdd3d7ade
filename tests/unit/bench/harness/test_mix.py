"""The tasks of the benchmark `application`."""

from collections import Counter

from bench.harness.mix import KINDS, compute, nothing, shuffled, wait


def test_a_round_has_the_documented_mix_in_one_order():
    kinds = shuffled(200)
    assert Counter(KINDS[kind] for kind in kinds) == {wait: 160, compute: 20, nothing: 20}
    assert len(set(kinds)) == 100
    assert kinds == shuffled(200)
