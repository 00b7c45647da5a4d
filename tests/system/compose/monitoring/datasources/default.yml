datasources: [{name: metrics, type: prometheus, url: "http://prometheus:9090"}]
