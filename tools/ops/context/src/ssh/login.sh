# Runs as the login user, to find out how to become root.
printf -- '--- quelea\n'
printf 'connection=%s\n' "$SSH_CONNECTION"
printf 'user=%s\n' "$(id -un)"
if [ "$(id -u)" = 0 ]; then
    echo root=yes
elif output=$(sudo -n true </dev/null 2>&1); then
    echo root=sudo
else
    printf 'root=%s\n' "$(printf %s "$output" | tail -n 1)"
fi
