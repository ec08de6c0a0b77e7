# A member that stores jobs, and a worker that runs those of the shop. Extend these services, as
# examples/shop/compose.yaml does. Give your worker `depends_on: [member]` there, so that it stops
# first. Some versions of Compose cannot extend a service that has this key.
services:
  member:
    image: quorker
    command: quorker node
    environment:
      QUORKER_LISTEN: member:7701
      QUORKER_CLUSTER: shop
      QUORKER_SECRET_FILE: /run/secrets/quorker
      QUORKER_HTTP: 0.0.0.0:7780
    volumes: [members:/data]
    secrets: [quorker]
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 45s
    restart: unless-stopped

  worker:
    image: shop
    command: quorker worker shop.tasks:app
    environment:
      QUORKER_ADDRESS: member:7701
      QUORKER_SECRET_FILE: /run/secrets/quorker
      QUORKER_HTTP: 0.0.0.0:7780
    secrets: [quorker]
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 45s
    restart: unless-stopped

volumes:
  members:

secrets:
  quorker:
    file: quorker.secret  # members and workers of the image run in the group 10001, which must be able to read it
