"""Serves each view under its name."""

from django.urls import path

from hotel import bookings, likes

VIEWS = (
    bookings.book,
    bookings.book_and_enqueue,
    bookings.book_on_commit,
    bookings.book_with_outbox,
    likes.like,
    likes.like_with_lock,
    likes.like_and_invalidate,
    likes.count_cached,
    likes.count_cached_briefly,
)
urlpatterns = [path(view.__name__, view) for view in VIEWS]
