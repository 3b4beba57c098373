# Saves $files and sets a timer that restores them after $within seconds unless it is cancelled.
printf -- '--- quelea\n'
set -e
for file in $files; do
    rm -f "$file.old"
    [ ! -e "$file" ] || ln "$file" "$file.old"
done
cat >/run/quelea-back.sh <<END
for file in $files; do
    [ ! -e "\$file.old" ] || mv -f "\$file.old" "\$file"
done
systemctl daemon-reload
systemctl restart quelea.service
rm -f /run/quelea-back.sh
END
systemctl stop quelea-back.timer 2>/dev/null || true
systemd-run -q --collect --unit=quelea-back --on-active="$within" --timer-property=AccuracySec=1s sh /run/quelea-back.sh
