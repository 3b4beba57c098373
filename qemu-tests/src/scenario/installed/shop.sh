# Continues database.sh: PostgreSQL with a CGI script that stores an order and returns its ID.
mkdir -p www/cgi-bin
program www/cgi-bin/order <<'END'
id=$(/pg/psql -h /tmp -U postgres -XqAt -v ON_ERROR_STOP=1 \
  -c 'create table if not exists orders (id uuid primary key)' \
  -c 'insert into orders values (gen_random_uuid()) returning id' 2>/dev/null) ||
  printf 'Status: 503 No database\r\n'
printf 'Content-Type: text/plain\r\n\r\n%s\n' "$id"
END

program bin/shop <<'END'
httpd -p 8080 -h /www
exec /bin/database
END
