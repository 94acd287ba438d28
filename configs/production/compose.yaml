# A node with PostgreSQL. See "Run with Compose" in docs/reference/deployment.md.
name: medlock

services:
  node:
    build:
      context: .
      dockerfile: Containerfile
    restart: unless-stopped
    stop_grace_period: 15s
    # The API and the metrics can stay on the host's loopback interface, behind nginx.conf.
    network_mode: host
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      MEDLOCK_KEYS_PASSPHRASE_FILE: /run/secrets/passphrase
      MEDLOCK_GATEWAY_DATABASE: postgresql://medlock@/medlock?host=/run/postgresql
    secrets: [passphrase]
    volumes:
      - node:/var/lib/medlock
      - socket:/run/postgresql
      - /etc/medlock:/etc/medlock:ro # The API's certificate and key.
    depends_on:
      database:
        condition: service_healthy

  database:
    image: docker.io/library/postgres:18
    restart: unless-stopped
    # It needs no password, because only the node can reach it, through the shared socket.
    network_mode: none
    shm_size: 256m
    environment:
      POSTGRES_USER: medlock
      POSTGRES_DB: medlock
      POSTGRES_HOST_AUTH_METHOD: trust
    volumes:
      - database:/var/lib/postgresql
      - socket:/var/run/postgresql
    healthcheck:
      # Over TCP, because the temporary server that creates the database has only the socket.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=medlock]
      interval: 5s
      start_period: 5m

secrets:
  passphrase:
    # Compose mounts the file as it is, so it must belong to user 10001 and have mode 0400.
    file: /etc/medlock/passphrase

volumes:
  node:
  database:
  socket:
