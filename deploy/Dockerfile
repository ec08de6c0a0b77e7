# The image of members, and the base of your application's image:
#   docker build --tag quorker --file deploy/Dockerfile .
ARG PYTHON=python:3.15-slim

FROM $PYTHON AS build
WORKDIR /quorker
COPY pyproject.toml constraints.txt README.md LICENSE NOTICE ./
COPY core core
COPY transport transport
COPY sim sim
COPY app app
COPY jepsen_like jepsen_like
RUN python3 -m venv /venv \
    && /venv/bin/pip install --no-cache-dir --constraint constraints.txt ".[cli,metrics]" tzdata

FROM $PYTHON
COPY --from=build /venv /venv
ENV PATH=/venv/bin:$PATH PYTHONUNBUFFERED=1 QUORKER_DATA=/data/member
RUN useradd --uid 10001 --home-dir /app --create-home quorker \
    && install --directory --owner=quorker --group=quorker --mode=700 /data
WORKDIR /app
USER 10001:10001
CMD ["quorker", "node"]
