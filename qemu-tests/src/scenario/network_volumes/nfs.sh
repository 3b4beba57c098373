# Serves ./export as /export with NFS-Ganesha.
mkdir -p export/media recovery
cat > ganesha.conf <<END
NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; }
NFSV4 { Graceless = true; UseGetpwnam = true; Only_Numeric_Owners = true; RecoveryRoot = "$PWD/recovery"; }
MDCACHE { Dir_Chunk = 0; }
EXPORT {
  Export_Id = 1; Path = "$PWD/export"; Pseudo = /export; Access_Type = RW; Squash = None; SecType = sys;
  Attr_Expiration_Time = 0; FSAL { Name = VFS; }
}
END
ganesha.nfsd -F -f ganesha.conf -L "$PWD/ganesha.log" -p "$PWD/ganesha.pid" >ganesha.out 2>&1 &
echo $! > server.pid
timeout 60 sh -c 'until grep -qs "NFS SERVER INITIALIZED" ganesha.log; do sleep 0.2; done' ||
  { tail -n 40 ganesha.out ganesha.log; false; }
