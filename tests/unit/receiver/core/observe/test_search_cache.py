"""A page repeats a slow search at once if it has found something, and otherwise after a while."""

from receiver.core.observe import search_cache


async def test_only_an_answer_without_findings_is_reused_and_only_for_a_while(monkeypatch):
    searches = search_cache.EmptySearchCache(has_findings=bool)

    async def answer(subscription_id, findings):
        async def search():
            return findings

        return await searches.answer(subscription_id, search)

    assert await answer("shop", ["stalled"]) == ["stalled"]
    assert await answer("shop", []) == [], "a repair shows at once"
    assert await answer("shop", ["stalled"]) == []
    assert await answer("billing", ["stalled"]) == ["stalled"]

    monkeypatch.setattr(search_cache, "TTL_S", 0)
    assert await answer("billing", []) == []
    assert await answer("billing", ["stalled"]) == ["stalled"]
