get() { path=$1; shift; curl -fsS -b /tmp/cookies -c /tmp/cookies "http://web:8000/$path" "$@"; }
rm -f /tmp/cookies
token=$(get admin/login/ | sed -n 's/.*csrfmiddlewaretoken" value="\([^"]*\).*/\1/p')
get admin/login/ -d "csrfmiddlewaretoken=$token" -d username=ann -d password=sesame
case $1 in
  write) get order/first-order | grep . ;;
  read) get admin/auth/group/ | grep -o first-order ;;
  setting) get admin/ | grep -o 'Edition [0-9]*' ;;
esac
