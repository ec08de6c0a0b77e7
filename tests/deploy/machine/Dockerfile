# A Debian machine, set up with the commands of docs/operate/systemd.md. The app `load` is in place of the shop.
FROM localhost/python:3.15
RUN apt-get update -q && apt-get install --yes -q --no-install-recommends dbus openssl systemd
WORKDIR /quorker
COPY pyproject.toml README.md LICENSE NOTICE ./
COPY core core
COPY transport transport
COPY sim sim
COPY app app
COPY jepsen_like jepsen_like
COPY deploy deploy
COPY docs/operate/systemd.md tests/deploy/machine/install.sh ./
COPY tests/deploy/load /srv/shop
RUN ./install.sh
ENV QUORKER_CONFIG=/etc/quorker/quorker.toml QUORKER_APP=shop.tasks:app PYTHONPATH=/srv/shop
USER 0
CMD ["/lib/systemd/systemd"]
