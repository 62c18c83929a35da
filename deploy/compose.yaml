# Three Redis servers and two permitd, on this machine at 7707 and 7708. It needs Compose 2.24 or later:
#
#	docker compose up
#	docker compose --profile observe up	with Prometheus at 9090 and Grafana at 3000
#
# To lose nothing with a machine, run each Redis server and each permitd on one of its own.
name: permitd

x-permitd: &permitd
  image: permitd/permitd
  environment:
    PERMITD_REDIS: redis1:6379,redis2:6379,redis3:6379
    PERMITD_INSECURE: "true" # whoever can reach the ports below; or mount the folder of a tokens file and set PERMITD_TOKENS
  depends_on: [redis1, redis2, redis3]
  restart: unless-stopped
  stop_grace_period: 15s

x-redis: &redis
  image: redis:7.4
  command: redis-server --appendonly yes --appendfsync always --maxmemory-policy noeviction
  restart: unless-stopped

services:
  permitd1:
    <<: *permitd
    build: ..
    pull_policy: build # or Compose would first look for the image on Docker Hub
    ports: ["127.0.0.1:7707:7707"]
  permitd2:
    <<: *permitd
    pull_policy: never # permitd1 builds the image
    ports: ["127.0.0.1:7708:7707"]

  redis1:
    <<: *redis
    volumes: [redis1:/data]
  redis2:
    <<: *redis
    volumes: [redis2:/data]
  redis3:
    <<: *redis
    volumes: [redis3:/data]

  prometheus:
    profiles: [observe]
    image: prom/prometheus:v3.13.7 # 3.13 has long-term support
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus:/prometheus
  grafana:
    profiles: [observe]
    image: grafana/grafana:13.4.1
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/permitd.json
    volumes:
      - ./grafana:/etc/grafana/provisioning/dashboards:ro
    configs:
      - source: grafana-datasource
        target: /etc/grafana/provisioning/datasources/prometheus.yaml

configs:
  grafana-datasource:
    content: |
      apiVersion: 1
      datasources: [{name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true}]

volumes: {redis1: , redis2: , redis3: , prometheus: }
