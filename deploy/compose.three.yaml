# Added to compose.yaml on each of three machines, which differ in these variables of their .env files.
services:
  member:
    environment:
      QUORKER_ID: ${QUORKER_ID:?the id of the member on this machine, for example 1}
      QUORKER_LISTEN: ${QUORKER_LISTEN:?its address for the others, for example a.example.org:7701}
      QUORKER_MEMBERS: ${QUORKER_MEMBERS:?all members, for example 1=a.example.org:7701,2=b.example.org:7701}
      QUORKER_REJOIN_IF_EMPTY: "true"  # on an empty volume, ask the others first
    ports: ["7701:7701"]
