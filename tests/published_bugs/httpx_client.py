try:
    import httpx
except ImportError:
    import httpx2 as httpx

client = httpx.AsyncClient(limits=httpx.Limits(max_connections=2), verify=False, trust_env=False)


async def echo(number):
    return (await client.get(f"http://web/{number}")).json()
