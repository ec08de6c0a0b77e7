from redis.asyncio import BlockingConnectionPool, Redis

plain = Redis(host="cache")
bounded = Redis(connection_pool=BlockingConnectionPool(host="cache", max_connections=2))


async def echo(number):
    return int(await plain.echo(number))


async def echo_bounded(number):
    return int(await bounded.echo(number))
