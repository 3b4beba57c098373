client() {
  java -XX:TieredStopAtLevel=1 -cp /usr/share/java/zookeeper.jar org.apache.zookeeper.ZooKeeperMain -server "$@"
}
case $1 in
  write) client zk-cs:2181 create /order first-order ;;
  read) client zk-0.zk-hs.zookeeper.svc.cluster.local:2181 get /order ;;
  setting) echo conf | nc -w 3 zk-cs 2181 | grep maxClientCnxns ;;
esac
