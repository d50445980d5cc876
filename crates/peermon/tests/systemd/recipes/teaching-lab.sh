# A server, and three workstations of which the first is the template for the image.

start_mail_server
form_cluster server
form_cluster ws1
export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1
mpirun() { mpirun.openmpi "$@" </dev/null; }

# Gives each workstation the template's package and state directory, and starts it.
deploy_image() {
    local node
    ssh ws1 tar -cC /var/lib/peermon . >image.tar
    for node in ws2 ws3; do
        form_cluster "$node"
        ssh "$node" 'systemctl stop peermon && find /var/lib/peermon/ -mindepth 1 -delete &&
            tar -xC /var/lib/peermon && systemctl start peermon' <image.tar
    done
    ssh ws1 systemctl start peermon
}
