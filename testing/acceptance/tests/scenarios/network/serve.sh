# The program of every container. Port 9000 responds with the replica's name and the client's address, 9001 echoes, and 8080 serves
# the variable RELEASE. The argument names socat's log file, by which tests find the process.
# shellcheck shell=sh disable=SC2016
cd /tmp || exit
echo "$RELEASE" >index.html
touch ready
httpd -p 8080
socat -t 60 UDP4-RECVFROM:9000,fork SYSTEM:'head -1 >>datagrams; echo $(hostname) $SOCAT_PEERADDR' &
socat -t 60 TCP4-LISTEN:9001,fork,reuseaddr EXEC:cat &
echo listening
exec socat "-lf$1" -t 60 TCP4-LISTEN:9000,fork,reuseaddr SYSTEM:'echo $(hostname) $SOCAT_PEERADDR'
