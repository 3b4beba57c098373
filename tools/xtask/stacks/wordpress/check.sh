site=http://blog
string() { printf '<param><value><string>%s</string></value></param>' "$@"; }
member() { printf '<member><name>%s</name><value><%s>%s</%s></value></member>' "$1" "$2" "$3" "$2"; }
call() {
  curl -fsS $site/xmlrpc.php -d "<methodCall><methodName>$1</methodName><params>$(string 1 ann sesame)
    <param><value><struct>$2</struct></value></param></params></methodCall>" | tee /dev/stderr | (! grep -q faultCode)
}
case $1 in
  write)
    curl -fsS "$site/wp-admin/install.php?step=2" -o /dev/null -d weblog_title=Shop -d user_name=ann \
      -d admin_password=sesame -d admin_password2=sesame -d pw_weak=1 -d admin_email=ann@example.test
    call wp.newPost "$(member post_title string first-order; member post_status string publish)"
    call wp.uploadFile "$(member name string order.txt; member type string text/plain; member bits base64 b2s=)" ;;
  read)
    curl -fsS -c /tmp/cookies $site/wp-login.php -d log=ann -d pwd=sesame -o /dev/null
    grep -q wordpress_logged_in /tmp/cookies
    curl -fsS "$site/$(ls wp-content/uploads/*/*/order.txt)" | grep -qx ok
    curl -fsS "$site/?rest_route=/wp/v2/posts" | grep -o first-order ;;
  setting) curl -sI $site/ | grep -i x-edition ;;
esac
