services:
  wordpress:
    image: wordpress
    container_name: blog
    restart: always
    ports: ["8080:80"]
    environment:
      WORDPRESS_DB_HOST: blog_db:3306
      WORDPRESS_DB_NAME: wordpress
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD_FILE: /run/secrets/db_password
      WORDPRESS_CONFIG_EXTRA: |
        define('WP_HTTP_BLOCK_EXTERNAL', true);
        define('DISABLE_WP_CRON', true);
    secrets: [db_password]
    volumes:
      - wordpress:/var/www/html
      - ./site.conf:/etc/apache2/conf-enabled/site.conf:ro
    depends_on:
      db: { condition: service_healthy }
    networks: [default, backend]
  db:
    image: mariadb
    container_name: blog_db
    restart: always
    environment:
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: ["db:/var/lib/mysql"]
    healthcheck:
      test: [CMD, mariadb-admin, -h127.0.0.1, -uroot, ping]
      interval: 2s
      retries: 60
    networks: [backend]
networks:
  backend: { internal: true }
volumes:
  wordpress:
  db:
secrets:
  db_password: { file: ./db_password.txt }
