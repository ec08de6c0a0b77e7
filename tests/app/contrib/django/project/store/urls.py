from store import emails  # noqa: F401

urlpatterns = []
