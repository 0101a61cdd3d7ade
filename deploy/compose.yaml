# A trial of the inbox on a laptop; see docs/inbox.md. Its passwords are public, so it is not for production.
name: result-inbox

x-program: &program
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  network_mode: service:network
  read_only: true
  stop_grace_period: 35s
  volumes:
    - credentials:/credentials:ro
    - ./trial:/trial:ro,z

# `docker compose restart` ignores depends_on, so a set-up step can start before MySQL or Orbit is back. The retries are
# limited, or `docker compose up` would wait for ever after a lasting error.
x-setup: &setup
  <<: *program
  restart: on-failure:8

x-client: &client
  ORBIT_URL: http://127.0.0.1:8080
  ORBIT_CREDENTIALS_FILE: /credentials/orbit.json

x-server: &server
  ORBIT_MYSQL_DSN: mysql://orbit:trial@127.0.0.1:3306/orbit

services:
  # Without TLS, clients send their token only to a loopback address. So all services share this container's network,
  # as in a Kubernetes pod. It runs nothing else, so that each of the others can restart alone.
  network:
    image: python:3.14-slim
    command: [sleep, infinity]
    init: true
    user: "10001"
    ports:
      - 127.0.0.1:${ORBIT_PORT:-8080}:8080
      - 127.0.0.1:${METRICS_PORT:-9464}:9464
      - 127.0.0.1:${PAGE_PORT:-9480}:9480

  mysql:
    image: mysql:8.4
    command: [--bind-address=127.0.0.1, --mysqlx=OFF, --gtid-mode=ON, --enforce-gtid-consistency=ON]
    network_mode: service:network
    environment:
      MYSQL_ROOT_PASSWORD: trial
    volumes:
      - mysql:/var/lib/mysql
      - ./trial/databases.sql:/docker-entrypoint-initdb.d/databases.sql:ro,z
    stop_grace_period: 35s
    healthcheck:
      # By TCP, because the socket already answers while the image creates the databases.
      test: [CMD, mysqladmin, --host=127.0.0.1, --password=trial, ping]
      interval: 2s
      start_period: 5m

  # Creates Orbit's tables and a credential. It runs as root, because a new volume belongs to root.
  orbit-init:
    <<: *setup
    user: "0"
    entrypoint: [sh, -ec]
    command:
      - |
        orbit-admin migrate
        if [ ! -e /credentials/orbit.json ]; then
          orbit-admin bootstrap --application shop --namespace default --environment trial --queue orders \
            --worker-access --event-access --output /credentials/orbit.json
        fi
        chown 10001:10001 /credentials/orbit.json
    environment: *server
    volumes:
      - credentials:/credentials
    depends_on:
      mysql: {condition: service_healthy}

  orbit:
    <<: *program
    entrypoint: [orbit]
    command: [serve, --listen, "0.0.0.0:8080"]
    environment: *server
    volumes: []
    restart: on-failure
    healthcheck:
      test: [CMD, python, -c, "from urllib.request import urlopen; urlopen('http://127.0.0.1:8080/readyz')"]
      interval: 5s
      start_period: 2m
    depends_on:
      orbit-init: {condition: service_completed_successfully}

  worker:
    <<: *program
    entrypoint: [orbit]
    command: [worker, "orbit.sandbox.sample_worker:runner"]
    environment: *client
    restart: on-failure
    depends_on:
      orbit: {condition: service_healthy}

  receiver-init:
    <<: *setup
    command: [init, --subscribe]
    environment:
      <<: *client
      ORBIT_RECEIVER_DSN: mysql://inbox_init:trial@127.0.0.1:3306/shop
    depends_on:
      orbit: {condition: service_healthy}

  receiver:
    <<: *program
    command: [consume, --wait, --http, "0.0.0.0:9464", --page, "0.0.0.0:9480", --page-buttons]
    environment:
      <<: *client
      ORBIT_RECEIVER_DSN: mysql://inbox:trial@127.0.0.1:3306/shop
      PYTHONPATH: /trial
      RECEIVER_HANDLER: results:on_result
      RECEIVER_PAGE_TOKEN: only-for-this-trial
    healthcheck:
      test: [CMD, python, -c, "from urllib.request import urlopen; urlopen('http://127.0.0.1:9464/readyz')"]
      interval: 5s
      start_period: 2m
    depends_on:
      receiver-init: {condition: service_completed_successfully}

volumes:
  credentials:
  mysql:
