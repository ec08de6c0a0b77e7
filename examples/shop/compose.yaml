# The shop at http://127.0.0.1:8000, with its own process for the page, the jobs and the members.
services:
  member:
    extends: {file: ../../deploy/compose.yaml, service: member}

  worker:
    extends: {file: ../../deploy/compose.yaml, service: worker}
    depends_on: [member]  # It stops before the member, to which it reports its last jobs.
    environment: &shop
      SHOP_DATABASE: sqlite:////data/shop.db
    volumes: [shop:/data]

  web:
    image: shop
    depends_on: [member]
    environment:
      <<: *shop
      QUORKER_ADDRESS: member:7701
      QUORKER_SECRET_FILE: /run/secrets/quorker
    ports: ["127.0.0.1:8000:8000"]
    volumes: [shop:/data]
    secrets: [quorker]
    restart: unless-stopped

volumes:
  members:
  shop:

secrets:
  quorker:
    file: quorker.secret
