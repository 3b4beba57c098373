field() { python3 -c 'import json, sys; print(json.load(sys.stdin)[sys.argv[1]])' "$1"; }
api() { path=$1; shift; curl -fsS -H "Authorization: Bearer $token" "http://synapse:8008/_matrix/$path" "$@"; }
token=$(api client/v3/login -d '{"type": "m.login.password", "user": "ann", "password": "sesame"}' | field access_token)
case $1 in
  write)
    file=$(api media/v3/upload -H 'Content-Type: text/plain' -d first-order | field content_uri)
    api client/v3/createRoom -d "{\"room_alias_name\": \"shop\", \"topic\": \"${file#mxc://}\"}" ;;
  read)
    room=$(api client/v3/directory/room/%23shop:matrix.example.test | field room_id)
    api "client/v1/media/download/$(api "client/v3/rooms/$room/state/m.room.topic" | field topic)" ;;
  setting) api client/v1/media/config ;;
esac
