# In place of postgres:17, which needs a registry.
FROM localhost/python:3.15
RUN printf '#!/bin/sh\nexit 101\n' > /usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d \
    && mkdir /etc/postgresql-common && echo "create_main_cluster = false" > /etc/postgresql-common/createcluster.conf \
    && apt-get update -q && apt-get install --yes -q --no-install-recommends postgresql \
    && usermod --uid 999 postgres
COPY start.sh /
WORKDIR /tmp
USER 999
CMD ["/start.sh"]
