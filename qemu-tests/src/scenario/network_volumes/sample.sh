# Makes a tree with one of everything in ./sample, and serves it as a tar on port 8000.
mkdir -p sample/private sample/empty www
cd sample
head -c 100000 /dev/urandom > private/file
echo note > note
echo hidden > .hidden
echo other > other
ln note hard
ln -s private/file link
printf start > sparse
truncate -s 2M sparse
printf end >> sparse
chown -hR 33:34 .
chown 70:71 other
chmod 700 private
chmod 600 private/file
chmod 2750 .
touch -d 2020-02-02 note private/file
tar --format=posix --sparse --exclude ./other -cf ../www/sample.tar .
tar --format=posix --pax-option SCHILY.xattr.user.colour:=blue -rf ../www/sample.tar ./other
busybox httpd -p 8000 -h "$PWD/../www"
