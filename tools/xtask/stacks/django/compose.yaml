x-django: &django
  image: django
  env_file: django.env
  volumes: ["./settings.py:/app/shop/settings.py:ro"]
  networks: [backend]

services:
  db:
    image: postgres
    volumes: ["postgres_data:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD-SHELL, pg_isready -h 127.0.0.1 -U postgres]
      interval: 2s
      retries: 60
    networks:
      backend: { aliases: [postgres.internal] }
  redis:
    image: redis
    networks: [backend]
  migrate:
    <<: *django
    command: python3 -m django migrate
    depends_on:
      db: { condition: service_healthy }
  web:
    <<: *django
    command: [gunicorn, "django.core.wsgi:get_wsgi_application()", --bind, "0.0.0.0:8000"]
    ports: ["8000:8000"]
    networks: [frontend, backend]
    depends_on:
      migrate: { condition: service_completed_successfully }
  worker:
    <<: *django
    command: python3 -m celery -A shop.tasks worker --concurrency 1
    depends_on:
      migrate: { condition: service_completed_successfully }
      redis: { condition: service_started }

networks:
  frontend:
  backend: { internal: true }
volumes:
  postgres_data:
