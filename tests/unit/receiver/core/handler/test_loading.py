"""What can be a handler, or a function of a router."""

import pytest

from receiver import Router, features
from receiver.core.feature import Feature
from receiver.core.handler.call import load_handler


class Discovering(Router):
    def discover(self):
        self.has_discovered = True


discovering = Discovering()
framework = object()


def on_result(transaction, event):
    pass


def test_a_loaded_router_imports_its_modules():
    assert load_handler(f"{__name__}:discovering").has_discovered


def test_the_object_of_a_framework_becomes_its_handler(monkeypatch):
    class Framework(Feature):
        def app_for(self, found):
            return on_result if found is framework else None

    monkeypatch.setattr(features, "in_use", lambda: [Framework()])
    assert load_handler(f"{__name__}:framework") is on_result


@pytest.mark.parametrize("types", [(), ("",), (on_result,)])
@pytest.mark.parametrize("method", ["on", "ignore"])
def test_a_route_needs_the_name_of_a_type(method, types):
    with pytest.raises(TypeError, match="name one or more types"):
        getattr(Router(), method)(*types)
