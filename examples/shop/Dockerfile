# The image of the web page and the workers. It builds on that of deploy/Dockerfile:
#   docker build --tag shop examples/shop
ARG QUORKER=quorker
FROM $QUORKER
WORKDIR /app
USER 0
COPY pyproject.toml README.md ./
COPY shop shop
# hadolint ignore=DL3013  # pyproject.toml has the versions
RUN pip install --no-cache-dir ".[postgresql]"
USER 10001:10001
# With an empty host, uvicorn listens on IPv4 and IPv6.
CMD ["uvicorn", "shop.web:web", "--host="]
