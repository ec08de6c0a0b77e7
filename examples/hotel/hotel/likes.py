"""Counts the likes of a photo. Each view with a bug is followed by its fix."""

from django.core.cache import cache
from django.db import transaction
from django.db.models import F
from django.http import JsonResponse

from hotel.models import Photo


@transaction.atomic
def like(request):
    """Bug: two transactions read the same number, and both write that number plus one."""
    photo = Photo.objects.get()
    photo.likes += 1
    photo.save()
    return JsonResponse({"likes": photo.likes})


@transaction.atomic
def like_with_lock(request):
    """Fix: the second transaction waits before it reads."""
    photo = Photo.objects.select_for_update().get()
    photo.likes += 1
    photo.save()
    return JsonResponse({"likes": photo.likes})


def like_and_invalidate(request):
    Photo.objects.update(likes=F("likes") + 1)
    cache.delete("likes")
    return JsonResponse({})


def count_cached(request):
    """Bug: an old number stays for ever if it is stored after the `delete`, or if that fails."""
    return JsonResponse({"likes": cache.get_or_set("likes", lambda: Photo.objects.get().likes, timeout=None)})


def count_cached_briefly(request):
    """Fix: the number can still be stale, but only for five seconds."""
    return JsonResponse({"likes": cache.get_or_set("likes", lambda: Photo.objects.get().likes, timeout=5)})
