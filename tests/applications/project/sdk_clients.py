"""Sends items to the simulated host api.test with HTTPS. Each client keeps its connections."""

import os
from functools import cache
from importlib import import_module

import requests

URL, KEY, AUTHORITY = "https://api.test", "made-up", "client.pem"
os.environ.update(REQUESTS_CA_BUNDLE=AUTHORITY, AWS_CA_BUNDLE=AUTHORITY, SSL_CERT_FILE=AUTHORITY)


def of_requests(sdk):
    session = sdk.Session()
    return lambda item: session.post(URL, json=item, timeout=2).json()["id"]


def of_stripe(sdk):
    sdk.ca_bundle_path, sdk.enable_telemetry = AUTHORITY, False
    client = sdk.StripeClient(KEY, base_addresses={"api": URL})
    return lambda item: client.v1.customers.create({"name": item}).id


def of_boto3(sdk):
    client = sdk.Session(KEY, KEY, region_name="us-east-1").client("sqs", endpoint_url=URL)
    return lambda item: client.send_message(QueueUrl=f"{URL}/items", MessageBody=item)["MessageId"]


def of_openai(sdk):
    chat = sdk.OpenAI(api_key=KEY, base_url=URL).chat
    return lambda item: chat.completions.create(model="any", messages=[{"role": "user", "content": item}]).id


@cache
def sender(name):
    return globals()[f"of_{name}"](import_module(name))


def add(name, item):
    assert sender(name)(item) == "1"


def listing(_):
    return requests.get(f"{URL}/list").text
