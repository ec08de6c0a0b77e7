"""The HTTP API, which offers what the pages show and do as JSON.

`endpoints` has one table with every operation. The routes, the check of query parameters and the
OpenAPI description are all made from that table, and the fields of request bodies are checked
against `schemas`. The handlers are in `jobs`, `resources` and `streams`. A handler parses its
request with `parsing`, calls `quorker.admin`, and returns a row or a class of `responses`.
"""
