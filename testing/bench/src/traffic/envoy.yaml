# Envoy with the work that Icefield's gateway does for each request: it removes forged headers, and rejects ambiguous paths and hosts.
static_resources:
  clusters:
    - name: api
      connect_timeout: 1.5s
      lb_policy: LEAST_REQUEST
      outlier_detection: { base_ejection_time: 1s, interval: 1s }
      circuit_breakers:
        thresholds: [{ max_connections: 5000, max_pending_requests: 5000, max_requests: 5000, max_retries: 5000 }]
      load_assignment:
        cluster_name: api
        endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: SERVICE, port_value: SERVICE_PORT } } } }] }]
  listeners:
    - address: { socket_address: { address: 0.0.0.0, port_value: 8010 } }
      filter_chains:
        - filters: &http
            - name: http
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: http
                use_remote_address: true
                generate_request_id: false
                server_header_transformation: PASS_THROUGH
                request_headers_timeout: 60s
                stream_idle_timeout: 0s
                common_http_protocol_options: { headers_with_underscores_action: DROP_HEADER }
                http_filters:
                  - name: router
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
                      suppress_envoy_headers: true
                route_config:
                  request_headers_to_remove:
                    [forwarded, proxy, x-real-ip, x-envoy-external-address, x-forwarded-user, x-forwarded-prefix, x-forwarded-uri,
                     x-forwarded-method, x-forwarded-port, x-forwarded-scheme, x-forwarded-server, x-forwarded-ssl]
                  request_headers_to_add:
                    - { header: { key: x-forwarded-for, value: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%" }, append_action: OVERWRITE_IF_EXISTS_OR_ADD }
                    - { header: { key: x-forwarded-host, value: "%REQ(:authority)%" }, append_action: OVERWRITE_IF_EXISTS_OR_ADD }
                  virtual_hosts:
                    - name: all
                      domains: ["*"]
                      routes:
                        - match: { safe_regex: { regex: '.*(;|\\|//|/\.\.?(/|$)).*' } }
                          direct_response: { status: 400 }
                        - match: { safe_regex: { regex: '(?i).*%(00|2[d-f]|3[0-9b]|[46][1-9a-f]|5[0-9acf]|7[0-9ae]).*' } }
                          direct_response: { status: 400 }
                        - match:
                            prefix: ""
                            headers:
                              - name: ":authority"
                                invert_match: true
                                string_match: { safe_regex: { regex: '([\w-]+(\.[\w-]+)*|\[[0-9A-Fa-f:.]+\])(:\d+)?' } }
                          direct_response: { status: 400 }
                        - match: { prefix: / }
                          route:
                            cluster: api
                            timeout: 0s
                            retry_policy: { retry_on: "connect-failure,refused-stream,reset-before-request", num_retries: 2, per_try_timeout: 60s }
    - address: { socket_address: { address: 0.0.0.0, port_value: 8011 } }
      filter_chains:
        - filters: *http
          transport_socket:
            name: tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
              common_tls_context:
                alpn_protocols: [h2, http/1.1]
                tls_certificates: [{ certificate_chain: { filename: CERTIFICATE }, private_key: { filename: CERTIFICATE } }]
