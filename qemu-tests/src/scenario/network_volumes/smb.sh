# Serves ./export as the share `export` with Samba, to the user nobody with the password `open,sesame`.
mkdir -p export/media samba
chmod -R 777 export
# That user cannot enter the test's directory.
mkdir /run/export /run/samba
mount --bind export /run/export
cat > smb.conf <<END
[global]
server role = standalone server
disable netbios = yes
load printers = no
log file = $PWD/samba/log
private dir = $PWD/samba
lock directory = $PWD/samba
state directory = $PWD/samba
cache directory = $PWD/samba
[export]
path = /run/export
read only = no
END
printf 'open,sesame\nopen,sesame\n' | smbpasswd -c smb.conf -s -a nobody >/dev/null
smbd -F --no-process-group -s "$PWD/smb.conf" >smbd.out 2>&1 &
timeout 60 sh -c 'until ss -ltn | grep -q :445; do sleep 0.2; done' || { cat smbd.out; false; }
