scrape_configs:
  - job_name: dashboards
    static_configs: [{targets: ["grafana:3000"]}]
