import os

SITE_HEADER = "Edition 1111"
SECRET_KEY = "only for this scenario"
ALLOWED_HOSTS = ["web"]
ROOT_URLCONF = "shop.urls"
STATIC_URL = "/static/"
INSTALLED_APPS = [f"django.contrib.{app}" for app in "admin auth contenttypes sessions messages".split()]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
processors = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
engine = "django.template.backends.django.DjangoTemplates"
TEMPLATES = [{"BACKEND": engine, "APP_DIRS": True, "OPTIONS": {"context_processors": processors}}]
database = {"HOST": os.environ["POSTGRES_HOST"], "NAME": "postgres", "USER": "postgres"}
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", **database}}
CELERY_BROKER_URL = os.environ["CELERY_BROKER_URL"]
