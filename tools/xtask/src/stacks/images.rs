//! The applications' images, started as their official ones are.

use crate::run::images::stand_ins::{NONE, StandIn};

pub(super) const ALL: &[StandIn] = &[
    StandIn { name: "etcd", cmd: &["etcd"], ..NONE },
    StandIn {
        name: "wordpress",
        run: r#"rm -rf /usr/src/wordpress /var/www/html/*
cp -rL /usr/share/wordpress /usr/src/wordpress 2>/dev/null || true
cp -rL /var/lib/wordpress/wp-content/. /usr/src/wordpress/wp-content 2>/dev/null || true
rm -f /usr/src/wordpress/.htaccess
cat >/usr/src/wordpress/wp-config.php <<'END'
<?php
foreach (['HOST', 'NAME', 'USER'] as $key) define("DB_$key", getenv("WORDPRESS_DB_$key"));
define('DB_PASSWORD', rtrim(file_get_contents(getenv('WORDPRESS_DB_PASSWORD_FILE'))));
$table_prefix = 'wp_';
eval(getenv('WORDPRESS_CONFIG_EXTRA'));
defined('ABSPATH') || define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';
END
a2enmod -q headers
ln -sf /dev/stderr /var/log/apache2/error.log"#,
        entrypoint: r#"#!/bin/bash
set -e
if [ ! -e index.php ]; then
    tar -C /usr/src/wordpress --owner www-data --group www-data -cf - . | tar -xf -
fi
. /etc/apache2/envvars
mkdir -p "$APACHE_RUN_DIR" "$APACHE_LOCK_DIR"
rm -f "$APACHE_PID_FILE"
exec "$@""#,
        cmd: &["apache2", "-DFOREGROUND"],
        workdir: "/var/www/html",
        volumes: &["/var/www/html"],
        stop_signal: "SIGWINCH",
        ..NONE
    },
    StandIn {
        name: "django",
        run: r#"mkdir -p /app/shop && cd /app/shop && touch __init__.py
cat >tasks.py <<'END'
from celery import Celery
app = Celery('shop')
app.config_from_object('django.conf:settings', namespace='CELERY')

@app.task
def order(name):
    from django.contrib.auth.models import Group
    Group.objects.get_or_create(name=name)
END
cat >urls.py <<'END'
from django.contrib import admin
from django.contrib.admin.views.decorators import staff_member_required
from django.conf import settings
from django.http import HttpResponse
from django.urls import path
from .tasks import order
admin.site.site_header = settings.SITE_HEADER
view = staff_member_required(lambda request, name: HttpResponse(order.delay(name).id))
urlpatterns = [path('admin/', admin.site.urls), path('order/<name>', view)]
END"#,
        env: &["DJANGO_SETTINGS_MODULE=shop.settings", "PYTHONPATH=/app"],
        workdir: "/app",
        user: "www-data",
        ..NONE
    },
    StandIn {
        name: "zookeeper",
        // The script of Kubernetes' tutorial derives the ensemble from the host name in this way.
        run: r#"cat >/usr/local/bin/start-zookeeper <<'END'
#!/bin/bash
set -e
host=$(hostname -s) domain=$(hostname -d) data=/var/lib/zookeeper/data
mkdir -p $data
echo $((${host##*-} + 1)) >$data/myid
{ cat /config/zoo.cfg; echo dataDir=$data
  for n in $(seq "$1"); do echo "server.$n=${host%-*}-$((n - 1)).$domain:2888:3888"; done
} >/tmp/zoo.cfg
exec java -Xmx128m -XX:TieredStopAtLevel=1 -cp /usr/share/java/zookeeper.jar \
  org.apache.zookeeper.server.quorum.QuorumPeerMain /tmp/zoo.cfg
END
chmod 755 /usr/local/bin/start-zookeeper"#,
        ..NONE
    },
    StandIn {
        name: "synapse",
        fetch: "test -d lib || python3 -m pip install --quiet --target lib matrix-synapse",
        entrypoint: r#"#!/bin/sh
set -e
python3 -m synapse.app.homeserver --config-path "$SYNAPSE_CONFIG_PATH" --generate-keys
chown -R 991:991 /data
exec gosu 991:991 python3 -m synapse.app.homeserver --config-path "$SYNAPSE_CONFIG_PATH""#,
        env: &["PYTHONPATH=/images/synapse/lib"],
        volumes: &["/data"],
        ..NONE
    },
];
