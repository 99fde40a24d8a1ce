import os

from redis import Redis
from rq import Queue

from shop.models import Order

redis = Redis.from_url(f"redis://{os.environ['NARUN_CONNECT_REDIS_ADDRESS']}", password=os.environ["REDIS_PASSWORD"])
queue = Queue(connection=redis)


def ship(order_id: int) -> None:
    Order.objects.filter(id=order_id).update(shipped=True)
    redis.sadd("shipped", order_id)
