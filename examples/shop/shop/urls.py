from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from shop.jobs import queue, ship
from shop.models import Order


def home(request: HttpRequest) -> HttpResponse:
    return JsonResponse({"greeting": "Welcome", "orders": Order.objects.count()})


def place_order(request: HttpRequest) -> HttpResponse:
    order = Order.objects.create()
    queue.enqueue(ship, order.id)
    return JsonResponse({"order": order.id}, status=201)


def health(request: HttpRequest) -> HttpResponse:
    return HttpResponse("ok")


urlpatterns = [path("", home), path("healthz", health), path("orders", require_POST(place_order))]
