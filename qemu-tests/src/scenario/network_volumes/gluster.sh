# Serves the GlusterFS volume `apps`, which has one brick, as /apps with NFS-Ganesha.
mkdir -p brick recovery state logs
mount --bind state /var/lib/glusterd
mount --bind logs /var/log/glusterfs
glusterd --no-daemon >glusterd.out 2>&1 &
timeout 90 sh -c 'until gluster volume list; do sleep 1; done' >/dev/null 2>&1
gluster volume create apps "10.77.0.200:$PWD/brick" force
gluster volume start apps
cat > ganesha.conf <<END
NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; }
NFSV4 { Graceless = true; Only_Numeric_Owners = true; RecoveryRoot = "$PWD/recovery"; }
EXPORT {
  Export_Id = 1; Path = /apps; Pseudo = /apps; Access_Type = RW; Squash = None; SecType = sys;
  FSAL { Name = GLUSTER; Hostname = "10.77.0.200"; Volume = apps; Glfs_Log = "$PWD/gfapi.log"; }
}
END
ganesha.nfsd -F -f ganesha.conf -L "$PWD/ganesha.log" -p "$PWD/ganesha.pid" >ganesha.out 2>&1 &
timeout 90 sh -c 'until grep -qs "NFS SERVER INITIALIZED" ganesha.log; do sleep 0.2; done' ||
  { tail -n 40 ganesha.out ganesha.log; false; }
