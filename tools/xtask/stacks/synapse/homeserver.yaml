server_name: matrix.example.test
listeners:
  - { port: 8008, type: http, bind_addresses: [0.0.0.0], resources: [{ names: [client] }] }
database:
  name: psycopg2
  args: { user: postgres, dbname: postgres, host: db }
media_store_path: /data/media_store
signing_key_path: /data/signing.key
max_upload_size: 1111000
registration_shared_secret: only for this scenario
macaroon_secret_key: only for this scenario
rc_login:
  address: { per_second: 10, burst_count: 100 }
  account: { per_second: 10, burst_count: 100 }
report_stats: false
trusted_key_servers: []
federation_domain_whitelist: []
